"""What queries and verdicts use of the machine that calls them."""

from typing import Protocol

from ..._capacity.admission import WorkShare
from ..._capacity.limits import Limits
from ..definition.interface import Interface
from ..definition.part_paths import PartMethod, Recent, ResolvedPath
from ..definition.replicated import Replicated
from ..definition.signature import Signature
from ..size.estimate import StateSize
from ..versions.history import Versions
from .activation import Activation
from .host import MachineHost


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

    size: StateSize
    limits: Limits
    work: WorkShare
    judged_command_size: int
    reserved_prefix: bytes

    def state_size(self) -> int: ...

    def of_part(self, target: ResolvedPath, signature: Signature, path: bytes | None) -> PartMethod: ...

    def forget_strays(self) -> None: ...
