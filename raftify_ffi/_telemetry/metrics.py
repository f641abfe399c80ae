"""Renders a node's metrics in the Prometheus text format (version 0.0.4)."""

from collections.abc import Iterable, Mapping
from itertools import accumulate
from typing import Final, NamedTuple

from .._model.digests import Verification
from .._model.status import Role, Status
from .histograms import Durations

#: The `Content-Type` of an HTTP response that contains these metrics.
CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

#: The help text of each histogram. The metrics are named `raftify_<key>_duration_seconds`.
_HISTOGRAM_HELP: Final = {
    "propose": "Time from a call in this process until its outcome is known.",
    "commit": "Time from appending an entry to committing it, on the leader.",
    "sync": "Time to write to the log, including fsync.",
    "apply": "Time that the store takes to apply a batch of commands.",
}


class Disk(NamedTuple):
    """The file system that holds a node's directory, in bytes."""

    size: int
    free: int


def label(name: str, value: str) -> str:
    escaped = value.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return f'{name}="{escaped}"'


class Page:
    """Builds the output line by line. Every sample of a node has a `node_id` label."""

    def __init__(self, node_id: int | None) -> None:
        self._node = "" if node_id is None else f'node_id="{node_id}"'
        self.lines: list[str] = []

    def add(self, name: str, kind: str, text: str, values: Iterable[tuple[str, str, float]]) -> None:
        """Adds a metric, unless it has no samples. Each sample is (name suffix, extra labels, value)."""
        lines = [f"raftify_{name}{end}{_labels(self._node, more)} {_number(value)}" for end, more, value in values]
        if lines:
            self.lines += [f"# HELP raftify_{name} {text}", f"# TYPE raftify_{name} {kind}", *lines]

    def gauge(self, name: str, text: str, value: float | None) -> None:
        """Adds a gauge with one sample, unless the value is unknown."""
        self.add(name, "gauge", text, [] if value is None else [("", "", value)])

    def counter(self, name: str, text: str, value: float) -> None:
        self.add(name, "counter", text, [("", "", value)])

    def add_histogram(self, name: str, text: str, durations: Durations) -> None:
        counts = list(accumulate(durations.counts))
        bounds = [*map(_number, durations.bounds), "+Inf"]
        buckets = [("_bucket", f'le="{bound}"', float(count)) for bound, count in zip(bounds, counts)]
        self.add(name, "histogram", text, [*buckets, ("_sum", "", durations.seconds), ("_count", "", counts[-1])])

    def text(self) -> str:
        return "".join(f"{line}\n" for line in self.lines)


def _labels(*labels: str) -> str:
    return f"{{{','.join(filter(None, labels))}}}" if any(labels) else ""


def _number(value: float) -> str:
    return str(int(value)) if value == int(value) else repr(value)


def metrics_of(
    status: Status,
    durations: Mapping[str, Durations] | None = None,
    failures: Mapping[str, int] | None = None,
    disk: Disk | None = None,
) -> str:
    """Returns one node's metrics. Per-peer metrics have a `peer` label. `failures` counts failed calls by error."""
    page, peers = Page(status.node_id), status.peers.items()
    page.gauge("running", "Whether the node is running.", status.role not in (Role.STOPPED, Role.REMOVED))
    page.gauge("has_leader", "Whether the node knows a leader.", status.leader_id is not None)
    page.gauge("is_leader", "Whether the node is the leader.", status.role is Role.LEADER)
    text = "Whether an error prevents the node from taking part in its cluster. Its status has the details."
    page.gauge("has_error", text, bool(status.error))
    text = "Whether the store reports a problem, such as an SQL transaction that blocks other writers."
    page.gauge("has_store_alarm", text, bool(status.store_alarm))
    text = "Number of background tasks that keep failing. The node's status has the reasons."
    page.gauge("failing_tasks", text, len(status.failing_tasks))
    counts = [("", label("task", task.name), task.failures) for task in status.failing_tasks]
    page.add("task_failures", "gauge", "How often such a task has failed since its last success.", counts)
    slow = [
        ("", f"{label('member', str(member.node_id))},{label('cause', member.cause)}", member.delay)
        for member in status.slow_members
    ]
    page.add("slow_member_delay_seconds", "gauge", "The delay of each member that is much slower than a voter.", slow)
    page.gauge("overloaded", "Whether the node has rejected a call for overload in the last 5 s.", status.overloaded)
    text = "Whether the node has kept rejecting calls with ordinary deadlines for 5 s."
    page.gauge("sustained_overload", text, status.sustained_overload)
    text = "Number of calls that waited behind other work until shortly before their deadline."
    page.counter("overload_timeouts_total", text, status.overload_timeouts)
    page.gauge("term", "The node's current term.", status.term)
    page.gauge("voters", "Number of voters in the cluster.", len(status.voters))
    page.gauge("learners", "Number of learners in the cluster.", len(status.learners))
    page.gauge("last_log_index", "The index of the last entry in the log.", status.last_index)
    page.gauge("snapshot_index", "The index of the last entry in the newest snapshot.", status.snapshot_index)
    page.counter(
        "committed_entries_total", "Number of entries that the node knows to be committed.", status.commit_index
    )
    page.counter("applied_entries_total", "Number of entries applied to the store.", status.applied_index)
    verification = status.verification or Verification()
    page.gauge("state_differences", "The known differences between the members' states.", len(verification.differences))
    page.gauge(
        "replaced_states",
        "The unacknowledged states that this node gave up for a snapshot while the members' states differed.",
        len(verification.replaced_states),
    )
    if verification.last is not None:
        page.gauge("state_check_timestamp_seconds", "When states were last compared.", verification.last.time)
    if (quota := status.quota) is not None:
        page.gauge("state_size_bytes", "The size of the state, as the quota counts it.", quota.size)
        page.gauge("state_quota_bytes", "The cluster's state quota.", quota.limit)
    if (replies := status.replies) is not None:
        page.gauge("reply_bytes", "The size of the results that clients have not read yet.", replies.size)
        page.gauge("reply_limit_bytes", "The setting max_reply_bytes.", replies.limit)
        page.counter(
            "delayed_results_total", "Number of query results that exceeded the reply budget.", replies.delayed
        )
        page.counter(
            "dropped_results_total", "Number of command results that exceeded the reply budget.", replies.dropped
        )
    shares = [(f"{label('resource', share.resource)},{label('share', share.name)}", share) for share in status.shares]
    limits = [("", labels, share.limit) for labels, share in shares]
    page.add("share_limit_bytes", "gauge", "The size of a share of the node's memory or disk.", limits)
    uses = [("", labels, share.used) for labels, share in shares if share.used is not None]
    page.add("share_used_bytes", "gauge", "How much of that share is in use.", uses)
    if (space := status.disk) is not None:
        page.gauge("disk_room_bytes", "The disk space that new data may still take.", space.room)
        page.gauge(
            "disk_paused", "Whether a full disk keeps the node from accepting commands.", int(space.state == "paused")
        )
    if disk is not None:
        page.gauge("disk_size_bytes", "The size of the file system with the node's directory.", disk.size)
        page.gauge("disk_free_bytes", "The space that is available on that file system.", disk.free)
    expires, due = status.certificate_expires, status.certificate_renewal_due
    page.gauge("certificate_expiry_timestamp_seconds", "When the node's certificate expires.", expires)
    page.gauge("certificate_renewal_timestamp_seconds", "When the node's certificate is due for renewal.", due)
    if status.release is not None:
        page.add(
            "release_info", "gauge", "The release that the node runs.", [("", label("release", status.release), 1)]
        )
    page.add(
        "peer_connected", "gauge", "Whether the node is connected to the peer.",
        [("", f'peer="{peer}"', its.connected) for peer, its in peers],
    )  # fmt: skip
    page.add(
        "peer_lag_entries", "gauge", "Number of entries by which the peer lags. Only the leader reports it.",
        [("", f'peer="{peer}"', its.lag) for peer, its in peers if its.lag is not None],
    )  # fmt: skip
    for name, its in (durations or {}).items():
        page.add_histogram(f"{name}_duration_seconds", _HISTOGRAM_HELP[name], its)
    page.add(
        "failed_calls_total", "counter", "Number of failed calls in this process, by error class.",
        [("", f'error="{error}"', count) for error, count in sorted((failures or {}).items())],
    )  # fmt: skip
    return page.text()
