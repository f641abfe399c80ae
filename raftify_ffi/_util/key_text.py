"""Recognises the text of a private key, so that no error repeats it. A variable that is filled from a secret store often
holds the key where its path belongs.
"""

from __future__ import annotations

import re
from typing import Final

KEY_TEXT_REASON: Final = (
    "the value is the text of a key or certificate, so it is not shown; save it in a file, and give the file's path as "
    "the TLS key, certificate or CA"
)
#: PEM, PEM in base64, or a key without its BEGIN line: the base64 of a DER sequence whose first item is the version 0
#: or 1. The rest may be escaped as in `repr` or in a URL.
_KEY_TEXT: Final = (
    r"(?s)(?:-----BEGIN|LS0tLS1CRUdJTi|(?:M..CAQ|MI..AgE|MII...IBA)[A-Za-z0-9+/%]{31})"
    r"(?:.*-----END[^-]{0,64}-*|[\w\s+/=%\\-]*)"
)


def has_key_text(text: str) -> bool:
    """Returns whether the text contains PEM, or a private key in base64."""
    return re.search(_KEY_TEXT, text) is not None


def without_key_text(text: str) -> str:
    """Returns the text with a placeholder for each key."""
    return re.sub(_KEY_TEXT, "<text of a key or certificate>", text)
