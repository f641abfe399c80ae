"""Recognises the text of a private key, a secret or a token, so that no error repeats it. A variable that is filled
from a secret store often holds the text where its path belongs.
"""

import re
from typing import Final

_KEY_REASON: Final = (
    "the value is the text of a key or certificate, so it is not shown; save it in a file, and give the file's path as "
    "the TLS key, certificate or CA"
)
_CREDENTIAL_REASON: Final = (
    "the value contains a secret or token, so it is not shown; give it in RAFTIFY_SECRET or RAFTIFY_ACCESS_TOKEN, or "
    "save it in a file and give the file's path"
)
#: A secret or token, even a damaged one. Unlike the name of a file, it is long and has capitals.
_CREDENTIAL: Final = r"raftify-(?:secret|token)-(?=[\w-]*[A-Z])[\w-]{40,}"
#: PEM, PEM in base64, or a key without its BEGIN line: the base64 of a DER sequence whose first item is the version 0
#: or 1. The rest may be escaped as in `repr` or in a URL.
_KEY_TEXT: Final = (
    r"(?s)(?:-----BEGIN|LS0tLS1CRUdJTi|(?:M..CAQ|MI..AgE|MII...IBA)[A-Za-z0-9+/%]{31})"
    r"(?:.*-----END[^-]{0,64}-*|[\w\s+/=%\\-]*)"
)


def has_credential(text: str) -> bool:
    """Returns whether the text contains a secret or token."""
    return re.search(_CREDENTIAL, text) is not None


def key_text_reason(text: str) -> str | None:
    """If the text contains a secret, a token, PEM or a private key in base64, returns why it is rejected."""
    if has_credential(text):
        return _CREDENTIAL_REASON
    return _KEY_REASON if re.search(_KEY_TEXT, text) else None


def without_credentials(text: str) -> str:
    """Returns the text with a placeholder for each secret and token."""
    return re.sub(_CREDENTIAL, "<secret or token>", text)


def without_key_text(text: str) -> str:
    """Returns the text with a placeholder for each key, secret and token."""
    return re.sub(_KEY_TEXT, "<text of a key or certificate>", without_credentials(text))
