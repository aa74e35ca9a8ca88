"""Exceptions for a peer's violations of HTTP/2, with the error codes that are sent to the peer."""

from __future__ import annotations

from enum import IntEnum


class ErrorCode(IntEnum):
    """The error codes of HTTP/2 (RFC 9113 section 7)."""

    NO_ERROR = 0
    PROTOCOL_ERROR = 1
    INTERNAL_ERROR = 2
    FLOW_CONTROL_ERROR = 3
    SETTINGS_TIMEOUT = 4
    STREAM_CLOSED = 5
    FRAME_SIZE_ERROR = 6
    REFUSED_STREAM = 7
    CANCEL = 8
    COMPRESSION_ERROR = 9
    CONNECT_ERROR = 10
    ENHANCE_YOUR_CALM = 11
    INADEQUATE_SECURITY = 12
    HTTP_1_1_REQUIRED = 13


class Http2Error(Exception):
    """An HTTP/2 error after which the connection must be closed."""

    code = ErrorCode.PROTOCOL_ERROR


class ProtocolError(Http2Error):
    """The peer has violated a rule of the HTTP/2 protocol."""


class NotHttp2(ProtocolError):
    """The peer does not use HTTP/2. The error text quotes the first bytes that the peer sent."""

    def __init__(self, beginning: bytes) -> None:
        line = beginning[:100].decode("latin-1").strip().partition("\r\n")[0].partition("\n")[0]
        is_tls = beginning.startswith(b"\x15\x03")  # These two bytes begin a TLS alert.
        super().__init__("it wants TLS (https://)" if is_tls else f"it does not speak HTTP/2: it sent {line!r}")


class StreamClosed(Http2Error):
    """The peer sent frames on a stream that has already ended."""

    code = ErrorCode.STREAM_CLOSED


class CompressionError(Http2Error):
    """A header block cannot be decoded. This ends the connection, because later blocks depend on it."""

    code = ErrorCode.COMPRESSION_ERROR


class FlowControlError(Http2Error):
    """The peer sent more data than its flow-control window allows, or enlarged a window beyond the limit."""

    code = ErrorCode.FLOW_CONTROL_ERROR


class FrameSizeError(Http2Error):
    """The peer has sent a frame whose size is not allowed for frames of this type."""

    code = ErrorCode.FRAME_SIZE_ERROR


class EnhanceYourCalm(Http2Error):
    """The peer follows the rules of HTTP/2, but exceeds this side's limit for headers or unread replies."""

    code = ErrorCode.ENHANCE_YOUR_CALM


class StreamError(Exception):
    """The peer made an error in one stream. The other streams continue."""

    def __init__(self, text: str, code: ErrorCode = ErrorCode.PROTOCOL_ERROR) -> None:
        super().__init__(text)
        self.code = code
