"""The workers and producers of raftkv and of RabbitMQ. Workers are spread evenly over the three nodes."""

from __future__ import annotations

import importlib.util
import os
import secrets
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

import raftkv
from benchmarks.many_workers.crowd import WAIT_S
from raftkv.lab.cluster.ports import hold_ports, port_of
from tests.rigs.scratch import scratch_directory

JOB_S = 0.02
SLOTS = 4
RABBITMQ = Path("/usr/lib/rabbitmq/bin/rabbitmq-server")

Note = Callable[[float], None]
Add = Callable[[Sequence[float]], None]


@dataclass(frozen=True)
class Raftkv:
    endpoints: list[str]
    pids: list[int]

    def connect(self, number: int) -> raftkv.Client:
        first = number % len(self.endpoints)
        return raftkv.connect(self.endpoints[first:] + self.endpoints[:first], timeout=WAIT_S)

    @contextmanager
    def producer(self, name: str) -> Iterator[Add]:
        def add(values: Sequence[float]) -> None:
            if len(values) == 1:
                queue.put(values[0])
            else:
                kv.txn().then(*map(queue.adding, values)).commit()

        with self.connect(0) as kv:
            queue = kv.queue(name)
            yield add

    def do_jobs(self, name: str, job_s: float, number: int, note: Note, ends: threading.Event) -> None:
        def stop() -> None:
            ends.wait()
            queue.stop()

        with self.connect(number) as kv:
            queue = kv.queue(name)
            threading.Thread(target=stop).start()
            for job in queue:
                with job:
                    note(float(job.value))
                    if job_s:
                        time.sleep(job_s)

    def put(self, number: int, note: Note, ends: threading.Event) -> None:
        with self.connect(number) as kv:
            while not ends.is_set():
                kv.put(f"plain/{number}", "x" * 100)
                note(0)

    def take_turns(self, kind: str, number: int, note: Note, ends: threading.Event) -> None:
        with self.connect(number) as kv:
            while not ends.is_set():
                with kv.lock(kind) if kind == "lock" else kv.semaphore(kind, SLOTS):
                    note(0)


@dataclass(frozen=True)
class RabbitMq:
    """A quorum queue with a prefetch of 1. Unlike with raftkv, a worker does not wait until its job's end is stored."""

    ports: list[int]
    pids: list[int]

    def connect(self, number: int) -> Any:
        pika = importlib.import_module("pika")
        return pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", self.ports[number % len(self.ports)]))

    @contextmanager
    def producer(self, name: str) -> Iterator[Add]:
        def add(values: Sequence[float]) -> None:
            for value in values:
                channel.basic_publish("", name, str(value))
            channel.tx_commit()

        with self.connect(0) as connection:
            channel = connection.channel()
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum"})
            channel.tx_select()
            yield add

    def do_jobs(self, name: str, job_s: float, number: int, note: Note, ends: threading.Event) -> None:
        with self.connect(number) as connection:
            channel = connection.channel()
            channel.basic_qos(prefetch_count=1)
            for method, _, body in channel.consume(name, inactivity_timeout=1):
                if ends.is_set():
                    return
                if method is not None:
                    note(float(body))
                    time.sleep(job_s)
                    channel.basic_ack(method.delivery_tag)


def check_rabbitmq() -> None:
    if not (RABBITMQ.exists() and importlib.util.find_spec("pika")):
        raise click.ClickException("--against rabbitmq needs: apt install rabbitmq-server; pip install pika")


@contextmanager
def rabbitmq_running() -> Iterator[RabbitMq]:
    """Run three nodes and their own port mapper, all on loopback."""
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=scratch_directory())))
        mapper, *ports = (port_of(stack.enter_context(holder)) for holder in hold_ports(7))
        (home / ".erlang.cookie").touch(0o600)
        (home / ".erlang.cookie").write_text(secrets.token_hex(16))
        shared = {"PATH": os.environ["PATH"], "HOME": str(home), "LANG": "C.UTF-8"}
        shared |= {"ERL_EPMD_ADDRESS": "127.0.0.1", "ERL_EPMD_PORT": str(mapper)}

        def start(program: Path | str, environment: dict[str, str]) -> subprocess.Popen[str]:
            process = subprocess.Popen(
                [program], env=shared | environment, stdout=subprocess.PIPE, text=True, start_new_session=True
            )
            stack.enter_context(process)
            stack.callback(os.killpg, process.pid, signal.SIGKILL)
            return process

        start("epmd", {})
        for number in range(3):
            node = start(RABBITMQ, _settings(home, number, ports[number], ports[3 + number]))
            if not any("completed with" in line for line in node.stdout or ()):
                raise click.ClickException("rabbitmq-server did not start")
        yield RabbitMq(ports[:3], [int((home / f"{number}.pid").read_text()) for number in range(3)])


def _settings(home: Path, number: int, port: int, peer_port: int) -> dict[str, str]:
    (home / f"{number}.conf").write_text(
        f"listeners.tcp.1 = 127.0.0.1:{port}\ncluster_formation.peer_discovery_backend = classic_config\n"
        + "".join(f"cluster_formation.classic_config.nodes.{one + 1} = n{one}@localhost\n" for one in range(number + 1))
    )
    settings = {
        "NODENAME": f"n{number}@localhost",
        "DIST_PORT": peer_port,
        "CONFIG_FILE": home / f"{number}.conf",
        "PID_FILE": home / f"{number}.pid",
        "ENABLED_PLUGINS_FILE": home / "plugins",
        "MNESIA_BASE": home,
        "LOG_BASE": home,
        "SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1}",
    }
    return {f"RABBITMQ_{name}": str(value) for name, value in settings.items()}
