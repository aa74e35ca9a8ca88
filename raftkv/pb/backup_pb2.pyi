from raftkv.pb import rpc_pb2 as _rpc_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class ReadRequest(_message.Message):
    __slots__ = ("after", "bytes_max", "reader")
    AFTER_FIELD_NUMBER: _ClassVar[int]
    BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    READER_FIELD_NUMBER: _ClassVar[int]
    after: int
    bytes_max: int
    reader: int
    def __init__(self, after: _Optional[int] = ..., bytes_max: _Optional[int] = ..., reader: _Optional[int] = ...) -> None: ...

class ReadResponse(_message.Message):
    __slots__ = ("header", "stamp", "founder", "cluster_version", "start", "end", "is_compacted", "entries")
    HEADER_FIELD_NUMBER: _ClassVar[int]
    STAMP_FIELD_NUMBER: _ClassVar[int]
    FOUNDER_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    IS_COMPACTED_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    header: _rpc_pb2.ResponseHeader
    stamp: Stamp
    founder: int
    cluster_version: int
    start: Position
    end: Position
    is_compacted: bool
    entries: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, header: _Optional[_Union[_rpc_pb2.ResponseHeader, _Mapping]] = ..., stamp: _Optional[_Union[Stamp, _Mapping]] = ..., founder: _Optional[int] = ..., cluster_version: _Optional[int] = ..., start: _Optional[_Union[Position, _Mapping]] = ..., end: _Optional[_Union[Position, _Mapping]] = ..., is_compacted: _Optional[bool] = ..., entries: _Optional[_Iterable[bytes]] = ...) -> None: ...

class ReportResponse(_message.Message):
    __slots__ = ("was_known",)
    WAS_KNOWN_FIELD_NUMBER: _ClassVar[int]
    was_known: bool
    def __init__(self, was_known: _Optional[bool] = ...) -> None: ...

class Position(_message.Message):
    __slots__ = ("index", "term", "term_mark", "checksum")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    TERM_MARK_FIELD_NUMBER: _ClassVar[int]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    index: int
    term: int
    term_mark: int
    checksum: int
    def __init__(self, index: _Optional[int] = ..., term: _Optional[int] = ..., term_mark: _Optional[int] = ..., checksum: _Optional[int] = ...) -> None: ...

class Stamp(_message.Message):
    __slots__ = ("begin", "end", "index", "revision")
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    begin: float
    end: float
    index: int
    revision: int
    def __init__(self, begin: _Optional[float] = ..., end: _Optional[float] = ..., index: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class Timeline(_message.Message):
    __slots__ = ("number", "id", "cluster_id", "founder", "start", "stamp", "reason", "parent", "parent_revision")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    FOUNDER_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    STAMP_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    PARENT_FIELD_NUMBER: _ClassVar[int]
    PARENT_REVISION_FIELD_NUMBER: _ClassVar[int]
    number: int
    id: int
    cluster_id: int
    founder: int
    start: Position
    stamp: Stamp
    reason: str
    parent: int
    parent_revision: int
    def __init__(self, number: _Optional[int] = ..., id: _Optional[int] = ..., cluster_id: _Optional[int] = ..., founder: _Optional[int] = ..., start: _Optional[_Union[Position, _Mapping]] = ..., stamp: _Optional[_Union[Stamp, _Mapping]] = ..., reason: _Optional[str] = ..., parent: _Optional[int] = ..., parent_revision: _Optional[int] = ...) -> None: ...

class Segment(_message.Message):
    __slots__ = ("timeline_id", "start", "end", "stamps", "log_bytes", "set_back_in", "entries")
    TIMELINE_ID_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    STAMPS_FIELD_NUMBER: _ClassVar[int]
    LOG_BYTES_FIELD_NUMBER: _ClassVar[int]
    SET_BACK_IN_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    timeline_id: int
    start: Position
    end: Position
    stamps: _containers.RepeatedCompositeFieldContainer[Stamp]
    log_bytes: int
    set_back_in: int
    entries: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, timeline_id: _Optional[int] = ..., start: _Optional[_Union[Position, _Mapping]] = ..., end: _Optional[_Union[Position, _Mapping]] = ..., stamps: _Optional[_Iterable[_Union[Stamp, _Mapping]]] = ..., log_bytes: _Optional[int] = ..., set_back_in: _Optional[int] = ..., entries: _Optional[_Iterable[bytes]] = ...) -> None: ...

class Pack(_message.Message):
    __slots__ = ("timeline_id", "segments")
    TIMELINE_ID_FIELD_NUMBER: _ClassVar[int]
    SEGMENTS_FIELD_NUMBER: _ClassVar[int]
    timeline_id: int
    segments: _containers.RepeatedCompositeFieldContainer[Segment]
    def __init__(self, timeline_id: _Optional[int] = ..., segments: _Optional[_Iterable[_Union[Segment, _Mapping]]] = ...) -> None: ...

class Base(_message.Message):
    __slots__ = ("timeline_id", "number", "id", "parts", "size_bytes", "stamp", "segment", "log_bytes", "cluster_version", "timeline", "boot", "uptime_s")
    TIMELINE_ID_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    SIZE_BYTES_FIELD_NUMBER: _ClassVar[int]
    STAMP_FIELD_NUMBER: _ClassVar[int]
    SEGMENT_FIELD_NUMBER: _ClassVar[int]
    LOG_BYTES_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    BOOT_FIELD_NUMBER: _ClassVar[int]
    UPTIME_S_FIELD_NUMBER: _ClassVar[int]
    timeline_id: int
    number: int
    id: int
    parts: int
    size_bytes: int
    stamp: Stamp
    segment: int
    log_bytes: int
    cluster_version: int
    timeline: Timeline
    boot: str
    uptime_s: float
    def __init__(self, timeline_id: _Optional[int] = ..., number: _Optional[int] = ..., id: _Optional[int] = ..., parts: _Optional[int] = ..., size_bytes: _Optional[int] = ..., stamp: _Optional[_Union[Stamp, _Mapping]] = ..., segment: _Optional[int] = ..., log_bytes: _Optional[int] = ..., cluster_version: _Optional[int] = ..., timeline: _Optional[_Union[Timeline, _Mapping]] = ..., boot: _Optional[str] = ..., uptime_s: _Optional[float] = ...) -> None: ...

class Retention(_message.Message):
    __slots__ = ("keep_s", "shorter_s", "proposed_at")
    KEEP_S_FIELD_NUMBER: _ClassVar[int]
    SHORTER_S_FIELD_NUMBER: _ClassVar[int]
    PROPOSED_AT_FIELD_NUMBER: _ClassVar[int]
    keep_s: float
    shorter_s: float
    proposed_at: float
    def __init__(self, keep_s: _Optional[float] = ..., shorter_s: _Optional[float] = ..., proposed_at: _Optional[float] = ...) -> None: ...

class Status(_message.Message):
    __slots__ = ("archive", "reported_at", "stored_at", "stored_revision", "restored_at", "restored_revision", "verified_at", "problems", "segment", "base", "is_damaged", "contact_at", "is_forgotten")
    ARCHIVE_FIELD_NUMBER: _ClassVar[int]
    REPORTED_AT_FIELD_NUMBER: _ClassVar[int]
    STORED_AT_FIELD_NUMBER: _ClassVar[int]
    STORED_REVISION_FIELD_NUMBER: _ClassVar[int]
    RESTORED_AT_FIELD_NUMBER: _ClassVar[int]
    RESTORED_REVISION_FIELD_NUMBER: _ClassVar[int]
    VERIFIED_AT_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_FIELD_NUMBER: _ClassVar[int]
    SEGMENT_FIELD_NUMBER: _ClassVar[int]
    BASE_FIELD_NUMBER: _ClassVar[int]
    IS_DAMAGED_FIELD_NUMBER: _ClassVar[int]
    CONTACT_AT_FIELD_NUMBER: _ClassVar[int]
    IS_FORGOTTEN_FIELD_NUMBER: _ClassVar[int]
    archive: str
    reported_at: float
    stored_at: float
    stored_revision: int
    restored_at: float
    restored_revision: int
    verified_at: float
    problems: _containers.RepeatedScalarFieldContainer[str]
    segment: int
    base: int
    is_damaged: bool
    contact_at: float
    is_forgotten: bool
    def __init__(self, archive: _Optional[str] = ..., reported_at: _Optional[float] = ..., stored_at: _Optional[float] = ..., stored_revision: _Optional[int] = ..., restored_at: _Optional[float] = ..., restored_revision: _Optional[int] = ..., verified_at: _Optional[float] = ..., problems: _Optional[_Iterable[str]] = ..., segment: _Optional[int] = ..., base: _Optional[int] = ..., is_damaged: _Optional[bool] = ..., contact_at: _Optional[float] = ..., is_forgotten: _Optional[bool] = ...) -> None: ...

class Statuses(_message.Message):
    __slots__ = ("statuses",)
    STATUSES_FIELD_NUMBER: _ClassVar[int]
    statuses: _containers.RepeatedCompositeFieldContainer[Status]
    def __init__(self, statuses: _Optional[_Iterable[_Union[Status, _Mapping]]] = ...) -> None: ...

class Standby(_message.Message):
    __slots__ = ("timeline", "base", "segment", "stamp", "is_closed", "notes", "taken_to", "closed_at")
    TIMELINE_FIELD_NUMBER: _ClassVar[int]
    BASE_FIELD_NUMBER: _ClassVar[int]
    SEGMENT_FIELD_NUMBER: _ClassVar[int]
    STAMP_FIELD_NUMBER: _ClassVar[int]
    IS_CLOSED_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    TAKEN_TO_FIELD_NUMBER: _ClassVar[int]
    CLOSED_AT_FIELD_NUMBER: _ClassVar[int]
    timeline: Timeline
    base: int
    segment: int
    stamp: Stamp
    is_closed: bool
    notes: _containers.RepeatedScalarFieldContainer[str]
    taken_to: str
    closed_at: float
    def __init__(self, timeline: _Optional[_Union[Timeline, _Mapping]] = ..., base: _Optional[int] = ..., segment: _Optional[int] = ..., stamp: _Optional[_Union[Stamp, _Mapping]] = ..., is_closed: _Optional[bool] = ..., notes: _Optional[_Iterable[str]] = ..., taken_to: _Optional[str] = ..., closed_at: _Optional[float] = ...) -> None: ...
