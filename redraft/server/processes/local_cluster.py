"""Supervises a cluster of child processes on one machine: for experiments, tests, or to use all cores (`processes`).

Each child's output is prefixed with its name, and exits are reported. With `processes`, a failed child restarts with
backoff. Otherwise it stays down, so that failover can be observed, until the user asks (`restart_socket`). Children
have their own process groups, so Ctrl-C reaches only the supervisor, which stops them one by one. If it dies, they all
shut down (`parent_pipe`).

A gateway that starts before its cluster warns of it. So it is spawned with the members, but gets its configuration only
once they are ready; it loads its modules meanwhile.

With `processes`, only the supervisor notifies systemd: ready once every child has loaded its data, alive while every
child responds.
"""

from __future__ import annotations

import os
import signal
import socket
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from typing import NamedTuple

import trio

from redraft.common.addresses import REDACTED, split_address
from redraft.errors import reason_of
from redraft.levels import NEWEST
from redraft.node.transport.handshake import HandshakeError
from redraft.server.loop.node_login import log_in
from redraft.server.loop.peer_dialer import ask, ask_or_error
from redraft.server.net.stream import connect
from redraft.server.processes.control_messages import FD_VARIABLE
from redraft.server.processes.control_server import ControlServer
from redraft.server.processes.parent_pipe import ParentPipe
from redraft.server.processes.restart_socket import RestartReport, RestartSocket
from redraft.server.system import capacity, sd_notify

LEADER_SECONDS = 10.0
"""How long to wait for a leader before warning that there is none, perhaps for lack of a quorum."""
LEVEL_SECONDS = 3.0
"""How long to wait until all nodes accept every command; they never will if one runs an older version."""
POLL_SECONDS = 0.1
"""Poll interval while waiting for the nodes."""
MIN_BACKOFF_SECONDS, MAX_BACKOFF_SECONDS = 0.5, 30.0
"""Minimum and maximum restart backoff."""
BACKOFF_RESET_SECONDS = 60.0
"""Uptime after which a node's restart backoff is reset."""
EXIT_TIMEOUT_SECONDS = 10.0
"""How long the nodes may take to shut down after an error in the supervisor."""
RESTART_SECONDS = 60.0
"""How long a request to restart waits for the children to respond."""
WATCHDOG_SECONDS = 0.5
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Child(NamedTuple):
    """The specification of one child node."""

    name: str
    address: str
    """The node's address as seen from this machine."""
    arguments: Sequence[str]
    """The arguments of `redraft server`."""
    configuration: str
    """The configuration, passed on standard input to hide it from other local users."""
    is_gateway: bool = False
    shared_settings: Mapping[str, str] = {}
    """A gateway's options that the cluster must have stored before it starts, or it would seem to override them."""
    page_url: str = ""
    """Where it serves the web page that the user is told of; empty for the other children."""


class LocalCluster:
    """Runs and supervises the child nodes."""

    def __init__(
        self,
        children: Sequence[Child],
        lock: int,
        password: bytes,
        address: str = "",
        context: ssl.SSLContext | None = None,
        control: ControlServer | None = None,
        secret: bytes = b"",
        restarts: RestartSocket | None = None,
    ) -> None:
        """`address` is the shared client address; setting it enables restarts of failed nodes. `context` enables TLS
        connections to the nodes. With `control`, the nodes share one configuration. `secret` is their
        `cluster-secret`, unless that configuration has one. They inherit `lock` (`supervisor_lock`). `restarts` brings
        the user's requests to start stopped nodes."""
        self._children = children
        self._lock = lock
        self._password = password
        self._secret = secret
        self._address = address
        self._context = context
        self._restarts = restarts
        self._members = [child for child in children if not child.is_gateway]
        self._gateways = [child for child in children if child.is_gateway]
        self._supervised: dict[str, trio.Event] = {}
        """The children that `_supervise` watches, each with an event that is set when it stops watching."""
        self._last_lines: dict[str, str] = {}
        self._width = max(len(child.name) for child in children)
        self._processes: dict[str, trio.Process] = {}
        self._pipes: dict[str, ParentPipe] = {}
        self._stopping = trio.Event()
        self._starting = trio.Lock()
        """Held while a node is restarted, so that `_stop` does not miss it."""
        self._exited_cleanly = True
        self._control = control
        self._started: set[str] = set()
        """The children that have registered or exited cleanly at least once."""
        self._all_started = trio.Event()
        self._failed: set[str] = set()
        """The children that have failed and not registered since."""

    def run(self) -> int:
        """Run until stopped. Return 0 if all nodes ran until then and shut down cleanly, else 1."""
        trio.run(self._run)
        return 0 if self._exited_cleanly and not self._failed else 1

    async def _run(self) -> None:
        try:
            with trio.open_signal_receiver(*STOP_SIGNALS) as signals:
                async with trio.open_nursery() as nursery:
                    for child in self._children:
                        self._supervised[child.name] = trio.Event()
                        await self._spawn(child, nursery)
                        if not child.is_gateway:
                            await self._configure(child)
                    if self._control is not None and sd_notify.SOCKET_VARIABLE in os.environ:
                        nursery.start_soon(self._notify_systemd, self._control)
                    nursery.start_soon(self._watch_signals, signals, nursery)
                    if self._control is not None:
                        nursery.start_soon(self._watch_shutdown, self._control, nursery)
                    nursery.start_soon(self._announce)
                    if self._restarts is not None:
                        nursery.start_soon(self._restarts.serve, partial(self._restart_stopped, nursery))
                    for child in self._children:
                        nursery.start_soon(self._supervise, child, nursery)
        finally:
            for pipe in self._pipes.values():
                pipe.close()
            with trio.CancelScope(shield=True):
                with trio.move_on_after(EXIT_TIMEOUT_SECONDS):
                    for process in self._processes.values():
                        await process.wait()
                for process in self._processes.values():
                    if process.poll() is None:
                        process.kill()
                        await process.wait()

    async def _spawn(self, child: Child, nursery: trio.Nursery) -> None:
        """Create a child's process, which then waits for `_configure`."""
        pipe = self._pipes[child.name] = ParentPipe()
        environment, inherited = os.environ | pipe.environment, [pipe.descriptor, self._lock]
        environment[capacity.SHARES_VARIABLE] = str(len(self._children))
        with ExitStack() as stack:
            if self._control is not None:
                ours, theirs = socket.socketpair()
                inherited.append(stack.enter_context(theirs).fileno())
                environment[FD_VARIABLE] = str(theirs.fileno())
                environment.pop(sd_notify.SOCKET_VARIABLE, None)
                stream = trio.SocketStream(trio.socket.from_stdlib_socket(ours))
                nursery.start_soon(self._control.serve, child.name, stream, partial(self._on_started, child))
            self._processes[child.name] = await trio.lowlevel.open_process(
                # -P: do not import from the current directory.
                [sys.executable, "-P", "-m", "redraft", "server", "-", *child.arguments],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                process_group=0,
                env=environment,
                pass_fds=inherited,
            )

    async def _configure(self, child: Child) -> None:
        """Pass a spawned child its configuration, unless it has it."""
        stdin = self._processes[child.name].stdin
        assert stdin is not None
        configuration = child.configuration + ("" if self._control is None else self._control.overrides())
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):  # if it has exited, its output says why
            async with stdin:
                await stdin.send_all(configuration.encode())

    async def _start_again(self, child: Child, nursery: trio.Nursery) -> bool:
        """Start a child that has exited. Returns False instead if all are being stopped."""
        async with self._starting:
            if self._stopping.is_set():
                return False
            await self._spawn(child, nursery)
            await self._configure(child)
            return True

    def _on_started(self, child: Child) -> None:
        self._failed.discard(child.name)
        self._started.add(child.name)
        if len(self._started) == len(self._children):
            self._all_started.set()

    def _on_failed(self, child: Child, nursery: trio.Nursery) -> None:
        self._failed.add(child.name)
        if not self._started and len(self._failed) == len(self._children):
            self._print("", "no process could start; see the errors above")
            self._begin_stop(nursery)

    def _begin_stop(self, nursery: trio.Nursery) -> None:
        self._stopping.set()
        sd_notify.notify("STOPPING=1")
        nursery.start_soon(self._stop)

    async def _notify_systemd(self, control: ControlServer) -> None:
        await self._all_started.wait()
        state = "READY=1"
        while not self._stopping.is_set():
            sd_notify.notify(state)
            state = "WATCHDOG=1"
            await trio.sleep(WATCHDOG_SECONDS)
            await control.ping()

    async def _supervise(self, child: Child, nursery: trio.Nursery) -> None:
        """Watch a child until it stays down. The supervisor ends with the last one."""
        await self._keep_running(child, nursery)
        self._supervised.pop(child.name).set()
        if not self._supervised:
            nursery.cancel_scope.cancel()

    async def _keep_running(self, child: Child, nursery: trio.Nursery) -> None:
        """Relay a child's output and restart it after a failure, if enabled. A clean exit is final: a client shut the
        node down, or it left the cluster."""
        pause = MIN_BACKOFF_SECONDS
        while True:
            began = trio.current_time()
            status = await self._relay_output(child)
            if not self._address or self._stopping.is_set():
                return
            if not status:
                self._on_started(child)  # A node that was removed must not keep the others from being ready.
                return
            self._on_failed(child, nursery)
            pause = MIN_BACKOFF_SECONDS if trio.current_time() - began > BACKOFF_RESET_SECONDS else pause
            with trio.move_on_after(pause):
                await self._stopping.wait()
                return
            pause = min(2 * pause, MAX_BACKOFF_SECONDS)
            if not await self._start_again(child, nursery):
                return

    async def _restart_stopped(self, nursery: trio.Nursery) -> RestartReport:
        """Start the children that have exited, and wait until they respond: first the members, then the gateway."""
        report = RestartReport()
        deadline = trio.current_time() + RESTART_SECONDS
        for children in (self._members, self._gateways):
            started = []
            for child in [child for child in children if not self._is_running(child)]:
                if obstacle := await self._try_restart(child, nursery):
                    report.failed[child.name] = obstacle
                else:
                    started.append(child)
            for child in started:
                with trio.move_on_at(deadline) as timeout:
                    await self._wait_responsive([child])
                if timeout.cancelled_caught:
                    report.starting.append(child.name)
                elif self._is_running(child):
                    report.running[child.name] = self._processes[child.name].pid
                else:
                    await self._wait_released(child)
                    report.failed[child.name] = self._last_lines.get(child.name, "it has exited")
        return report

    async def _try_restart(self, child: Child, nursery: trio.Nursery) -> str:
        """Start and supervise a child that has exited. Returns what prevents that; empty on success."""
        await self._wait_released(child)
        if child.name in self._supervised:
            return "its helper processes have not exited yet; try again"
        with suppress(OSError), trio.move_on_after(1.0):  # the other process's replies would pass for the child's
            async with await connect(child.address, None):
                return f"another process listens on {child.address}"
        self._last_lines.pop(child.name, None)
        try:
            if not await self._start_again(child, nursery):
                return "all nodes are being stopped"
        except OSError as error:
            return reason_of(error)
        self._print(child.name, f"restarted as process {self._processes[child.name].pid}")
        self._supervised[child.name] = trio.Event()
        nursery.start_soon(self._supervise, child, nursery)
        return ""

    async def _wait_released(self, child: Child) -> None:
        """Wait a while until the output of an exited child has ended, which its sidecars share."""
        if released := self._supervised.get(child.name):
            with trio.move_on_after(EXIT_TIMEOUT_SECONDS):
                await released.wait()

    async def _relay_output(self, child: Child) -> int:
        """Relay a child's output until it exits, then report and return its exit status."""
        process = self._processes[child.name]
        assert process.stdout is not None
        rest = b""
        async for data in process.stdout:
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                self._last_lines[child.name] = line.decode(errors="replace")
                self._print(child.name, self._last_lines[child.name])
        if rest:
            self._print(child.name, rest.decode(errors="replace"))
        status = await process.wait()
        self._pipes[child.name].close()
        how = f"was killed by {signal.Signals(-status).name}" if status < 0 else f"exited with status {status}"
        # A node that SIGTERM kills before it handles signals has changed nothing yet.
        if self._stopping.is_set() and status in (0, -signal.SIGTERM):
            self._print(child.name, "stopped")
            return status
        self._exited_cleanly = self._exited_cleanly and bool(self._address) and not self._stopping.is_set()
        self._print(child.name, how if self._stopping.is_set() else f"{how}; {self._next_step(status)}")
        return status

    def _next_step(self, status: int) -> str:
        """What happens to a child that has exited by itself."""
        if self._address and status:
            return "restarting it"
        if self._restarts is not None and any(map(self._is_running, self._children)):
            return f"not restarting it until you run: {self._restarts.command}"
        return "not restarting it"

    async def _watch_signals(self, signals: AsyncIterator[int], nursery: trio.Nursery) -> None:
        async for number in signals:
            if self._stopping.is_set():
                self._print("", "killing the remaining nodes")
                for process in self._processes.values():
                    process.kill()
                continue
            self._print("", f"{signal.Signals(number).name} received, stopping all nodes; repeat to kill them")
            self._begin_stop(nursery)

    async def _watch_shutdown(self, control: ControlServer, nursery: trio.Nursery) -> None:
        await control.stop_requested.wait()
        if not self._stopping.is_set():
            self._print("", "SHUTDOWN received, stopping all nodes")
            self._begin_stop(nursery)

    async def _stop(self) -> None:
        """Stop the nodes one by one, in reverse order."""
        async with self._starting:
            pass  # Wait for a restart in progress, so that its process is stopped too.
        for name, process in reversed(self._processes.items()):
            self._pipes[name].close()
            await process.wait()

    async def _announce(self) -> None:
        """Once the members are ready, let the gateway start, and then print how to connect."""
        members = await self._wait_responsive(self._members)
        if members:
            await self._wait_ready(members)
        await self._release_gateways()
        gateways = await self._wait_responsive(self._gateways)
        if not members or self._stopping.is_set():
            return
        await self._wait_complete(gateways)
        address = self._address or (gateways or members)[0]
        if not self._address:
            pids = [
                f"{each.name} {self._processes[each.name].pid}" for each in self._children if self._is_running(each)
            ]
            self._print("", f"process ids: {', '.join(pids)}")
        host, port = split_address(address)
        tls = "--tls " if self._context else ""
        cli_options = f"{'' if host == '127.0.0.1' else f'-h {host} '}{tls}-p {port}"
        self._print("", f"ready; try: redis-cli {cli_options}, redraft members {tls}-a {address}")
        for child in self._children:
            if child.page_url and self._is_running(child):
                self._print("", f"web page: {child.page_url}")
        self._print("", "Ctrl-C stops all nodes")

    async def _release_gateways(self) -> None:
        async with self._starting:  # a restart may be configuring one
            for child in self._gateways:
                await self._configure(child)

    async def _wait_responsive(self, children: Sequence[Child]) -> list[str]:
        """Wait until each child responds or has exited. Returns the addresses of those that respond."""
        addresses = []
        for child in children:
            while (runs := self._is_running(child)) and not await self._responds(child.address):
                await trio.sleep(POLL_SECONDS)
            if runs:
                addresses.append(child.address)
        return addresses

    async def _wait_ready(self, addresses: list[str]) -> None:
        """Wait until a member leads. Until then a new cluster is still bootstrapping and needs every node."""
        with trio.move_on_after(LEADER_SECONDS) as timeout:
            await self._wait_leader(addresses)
        if timeout.cancelled_caught:
            ended = ", ".join(child.name for child in self._children if not self._is_running(child))
            self._print("", "no leader yet, so writes will fail" + (f"; see above why {ended} exited" if ended else ""))
            self._print("", "Ctrl-C stops all nodes")
            await self._release_gateways()
            await self._wait_leader(addresses)
        await self._wait_complete(addresses)

    async def _wait_complete(self, addresses: list[str]) -> None:
        """Wait a while until the nodes accept every command, serve every slot and have the gateway's settings."""
        with trio.move_on_after(LEVEL_SECONDS):
            for address in addresses:
                for condition in (self._has_newest_level, self._serves_all_slots, self._has_shared_settings):
                    while not await condition(address):
                        await trio.sleep(POLL_SECONDS)

    def _is_running(self, child: Child) -> bool:
        return self._processes[child.name].poll() is None

    def _print(self, name: str, line: str) -> None:
        print(f"{name or '*':<{self._width}} | {line}", flush=True)

    async def _wait_leader(self, addresses: list[str]) -> None:
        """Wait until any node reports a leader; some may have exited."""
        while True not in [await self._has_leader(each) for each in addresses]:
            await trio.sleep(POLL_SECONDS)

    async def _has_leader(self, address: str) -> bool:
        """Whether the node reports a leader."""
        return await self._status_of(address, b"leader-id") not in (None, 0)

    async def _has_newest_level(self, address: str) -> bool:
        """Whether the node is at the newest feature level, and so accepts every command."""
        return await self._status_of(address, b"feature-level") == NEWEST

    async def _serves_all_slots(self, address: str) -> bool:
        """Whether the node knows a leader for every shard."""
        info = await self._ask(address, b"CLUSTER", b"INFO")
        return isinstance(info, bytes) and b"cluster_slots_fail:0" in info

    async def _has_shared_settings(self, address: str) -> bool:
        """Whether the node's copy of the metadata has the `shared_settings` of the gateway, if there is one."""
        expected = {name: text for child in self._gateways for name, text in child.shared_settings.items()}
        if not expected:
            return True
        stored = _fields(_fields(await self._ask(address, b"REDRAFT", b"TABLE")).get(b"settings"))
        return all(
            stored.get(name.encode()) in (os.fsencode(text), REDACTED.encode()) for name, text in expected.items()
        )

    async def _status_of(self, address: str, name: bytes) -> object:
        """Return one field of the node's REDRAFT STATUS, or None if unavailable."""
        return _fields(await self._ask(address, b"REDRAFT", b"STATUS")).get(name)

    async def _responds(self, address: str) -> bool:
        """Whether the node responds to PING."""
        return await self._ask(address, b"PING") is not None

    async def _ask(self, address: str, *words: bytes) -> object:
        """Send one command and return the reply, or None on an error or timeout."""
        password = self._password if self._control is None else self._control.settings.requirepass
        secret = self._secret if self._control is None else self._control.settings.cluster_secret or self._secret
        try:
            with trio.fail_after(1.0):
                async with await connect(address, self._context) as stream:
                    await log_in(stream, secret, password)
                    await ask_or_error(stream, b"CLIENT", b"REDIRECT", b"PROXY")  # for `advertise-cluster no`
                    return await ask(stream, *words)
        except OSError, HandshakeError, trio.TooSlowError:
            return None


def _fields(reply: object) -> dict[bytes, object]:
    """The fields of a reply that is a map; none for any other."""
    return dict(zip(reply[::2], reply[1::2], strict=True)) if isinstance(reply, list) else {}
