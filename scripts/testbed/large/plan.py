"""What a run is to do, and the sizes that follow from that."""

import math
from dataclasses import dataclass

BROKERS = ("127.0.1.1:2883", "127.0.1.2:2883", "127.0.1.3:2883")
INSTANCES = ("127.0.0.2", "127.0.0.3")
PLAIN_PORT, TLS_PORT = 1883, 8883

# LimitNOFILE of deploy/systemd/tidegate.service. The balancer and the fleet each need two descriptors for a client.
DESCRIPTORS = 1_048_576
CLIENTS_MAX = 520_000
# As on a host with 16 cores. The guest has one, on which they take turns.
WORKERS = 16
# The defaults of drain.delay and drain.grace, and the second that a stop keeps in reserve.
STOP_OVERHEAD_S = 8
HOLD_S = 30
# The guest's core serves several times as many, so these only end a wait that has failed already.
CLIENTS_PER_SECOND_MIN = 500
HANDSHAKES_PER_SECOND_MIN = 50


@dataclass(frozen=True)
class Plan:
    scenario: str
    clients: int
    is_haproxy: bool = False
    has_shipped_sysctls: bool = False
    has_holds: bool = False
    tls_clients: int = 0
    quiet_minutes: int = 0
    closes_per_second: int = 1000
    # None: a stop has the default times.
    stop_rate: int | None = None
    receivers: int = 0
    firmware_bytes: int = 1_000_000
    read_bytes_per_second: int = 20_000
    limit_mib: int = 256

    @property
    def guest_mib(self) -> int:
        """The host only pays for the pages that the guest touches."""
        # A client's four sockets take 22 KiB. In the day, holds and two processes come on top.
        mib = 1024 + self.clients * (40 if self.scenario == "day" else 26) // 1024
        # The device, the instance and a hold each keep the state of TLS.
        mib += self.tls_clients * 16 // 1024
        if self.receivers:
            # Linux squeezes all sockets once they take a sixteenth of the memory. The cgroup's limit has to come well before that,
            # although a receiver and its broker also hold up to 0.15 MiB.
            mib += 20 * round(self.limit_mib + 0.15 * self.receivers)
        return mib

    def source_addresses(self, instance: int, local_ports: int) -> list[str]:
        """Enough to stay within half of the ports with one broker gone. Before Linux 6.8, a connect beyond that half is expensive."""
        count = math.ceil((self.clients + self.receivers) / (len(BROKERS) - 1) / (local_ports // 2))
        return [f"127.0.{2 + instance}.{1 + index}" for index in range(count)] if count > 1 else []

    @property
    def stop_timeout_s(self) -> int | None:
        """The drain.timeout that the manual advises for `stop_rate`."""
        if self.stop_rate is None:
            return None
        return STOP_OVERHEAD_S + (HOLD_S if self.has_holds else 0) + math.ceil(self.clients / self.stop_rate)

    @property
    def patience_s(self) -> float:
        """The longest wait for a step that involves all clients."""
        return 90 + (self.clients + self.receivers) / CLIENTS_PER_SECOND_MIN + self.tls_clients / HANDSHAKES_PER_SECOND_MIN
