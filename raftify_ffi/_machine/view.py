"""What queries and verdicts use of the machine that calls them."""

from typing import Protocol

from .._capacity.admission import WorkShare
from .._capacity.limits import Limits
from .._classes.definition.erasure_plan import ErasurePlan
from .._classes.definition.interface import Interface
from .._classes.definition.part_paths import PartMethod, Recent, ResolvedPath
from .._classes.definition.replicated import Replicated
from .._classes.definition.signature import Signature
from .._classes.host.machine_host import MachineHost
from .._classes.size.estimate import StateSize
from .._classes.versions.history import Versions
from .._migrations.activation import Activation
from .admin_source import Source
from .dispatch import Dispatcher


class MachineView(Protocol):
    """A machine, without the methods that apply entries. `Machine` documents these members."""

    interface: Interface
    interfaces: dict[int, Interface]
    versions: Versions
    activation: Activation
    node_host: MachineHost

    state: Replicated
    has_begun: bool
    part_methods: Recent
    dispatcher: Dispatcher

    size: StateSize
    limits: Limits
    work: WorkShare
    judged_command_size: int
    judges_all_commands: bool
    reserved_prefix: bytes

    def active_format(self) -> int: ...

    def state_size(self) -> int: ...

    def of_part(self, target: ResolvedPath, signature: Signature, path: bytes | None) -> PartMethod: ...

    def forget_strays(self) -> None: ...

    def admin_source(self) -> Source: ...

    def erasure_plan(self, retired: list[str]) -> ErasurePlan: ...


class QuerySource(Protocol):
    """What a query reads: the machine itself, or the frozen state of a datastore."""

    interface: Interface
    state: Replicated
    has_begun: bool

    def forget_strays(self) -> None: ...

    def admin_source(self) -> Source: ...
