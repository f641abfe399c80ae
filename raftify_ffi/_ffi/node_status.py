"""The parts of `raftify_node_status` that a node's own tasks read. The public `Status` lacks some of them, and costs
much more to build.
"""

from msgspec import Struct, field


class Peer(Struct):
    connected: bool


class Versions(Struct, frozen=True):
    in_force: int = 1
    since_index: int = 0
    #: The hashes of the latest activations, by the index of their entries.
    hashes: dict[int, str] = {}


class Formats(Struct):
    #: The newest library format that each member supports, by id.
    supported: dict[int, int] = {}


class Quota(Struct):
    limit: int | None
    enforced: bool


class Disk(Struct):
    state: str
    room: int


class Histogram(Struct):
    counts: list[int]
    seconds: float


class Histograms(Struct):
    bounds: list[float]
    commit: Histogram
    sync: Histogram


class Pass(Struct):
    started_index: int
    finished_index: int
    compared: list[int]


class Passes(Struct, frozen=True):
    last: Pass | None = None
    differences: tuple[object, ...] = ()


class NativeStatus(Struct):
    leader_id: int | None
    commit_index: int
    applied_index: int
    snapshot_index: int
    last_index: int
    #: The last index that was in the log at startup.
    held_index: int
    voters: list[int]
    learners: list[int]
    peers: dict[int, Peer]
    durations: Histograms
    role: str = ""
    #: The id of the node's cluster, once it has one.
    cluster: str | None = None
    versions: Versions = Versions()
    format: Formats = field(default_factory=Formats)
    verification: Passes = Passes()
    quota: Quota | None = None
    disk: Disk | None = None
    #: The store repeats its checks for the switch whenever this rises. None once the switch has begun.
    switch_check_index: int | None = None
    #: The setting `code` of each connected member where it differs from this node's.
    other_code: dict[int, str] = {}
    #: Set while the node is held back because its state is invalid.
    canary: dict[str, object] | None = None
    #: Set instead if the node is held back until a repair.
    outvoted: dict[str, object] | None = None


class Replacement(Struct, frozen=True):
    index: int = 0


class Verification(Struct, frozen=True):
    replaced_states: tuple[Replacement, ...] = ()


class Replacements(Struct):
    """When the node's state was replaced. Some queries need this each time, so it is decoded without the rest."""

    repair: Replacement = Replacement()
    verification: Verification = Verification()
