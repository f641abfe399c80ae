"""Class definitions, their values and their context. Clients load this, so it imports no machine."""

from ..codec.additions import fill
from ..codec.compare import field_names, identical, loss
from ..codec.type_text import type_of
from ..codec.validation import contents
from ..context import RESERVED_ATTRIBUTE, RUNNING, Moment
from ..definition.arguments import MAX_COMMAND_ITEMS
from ..definition.description import Description, MethodDescription, ParameterDescription, describe_method, query_at
from ..definition.interface import LIBRARY, Interface
from ..definition.layout import Layout
from ..definition.methods import Command, Method, Query
from ..definition.part_paths import PartMethod, Recent, ResolvedPath
from ..definition.replicated import Replicated, interface_of, layout_of, signature_of, versions_of
from ..definition.signature import Signature, wrong_call
from ..random import EntryRandom
from ..versions.history import refused
from ..versions.result_fields import unchecked_fields
from ..versions.results import check_no_defaults, check_older_caller, result_reader

__all__ = [
    "LIBRARY",
    "MAX_COMMAND_ITEMS",
    "RESERVED_ATTRIBUTE",
    "RUNNING",
    "Command",
    "Description",
    "EntryRandom",
    "Interface",
    "Layout",
    "Method",
    "MethodDescription",
    "Moment",
    "ParameterDescription",
    "PartMethod",
    "Query",
    "Recent",
    "Replicated",
    "ResolvedPath",
    "Signature",
    "check_no_defaults",
    "check_older_caller",
    "contents",
    "describe_method",
    "field_names",
    "fill",
    "identical",
    "interface_of",
    "layout_of",
    "loss",
    "query_at",
    "refused",
    "result_reader",
    "signature_of",
    "type_of",
    "unchecked_fields",
    "versions_of",
    "wrong_call",
]
