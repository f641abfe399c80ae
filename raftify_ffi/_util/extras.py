"""The commands that errors advise when an optional package is missing or too old.

They name that package, and not our extra for it. pip may look an extra up on PyPI, where anyone
can register our name until it is published.
"""

from typing import Final

#: What each extra of pyproject.toml installs.
REQUIREMENTS: Final = {
    "apscheduler": "apscheduler>=3.11,<4",
    "celery": "celery>=5.6",
    "django": "django>=5.2",
    "limits": "limits>=5.4",
    "s3": "obstore>=0.11.1",
    "sqlalchemy": "sqlalchemy[asyncio]>=2.0.30",
    "tls": "cryptography>=42",
}


def install_command(extra: str) -> str:
    return f"pip install '{REQUIREMENTS[extra]}'"
