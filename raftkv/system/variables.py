"""The values of environment variables that come from a file.

systemd's `EnvironmentFile=` and Docker's `--env-file` know comments only as whole lines. They pass a comment after a
setting on as a part of its value. Docker also keeps quotes.
"""

from __future__ import annotations

import os
import re
from typing import Final

_COMMENT: Final = r"(?:\s+#(?!\d)|#\s).*"
"""`rack #2` and `a#b` are values. After a closing quote, systemd drops the space before the comment."""
_QUOTED: Final = re.compile(rf"""(["'])(.*?)\1(?:{_COMMENT})?""", re.DOTALL)


def setting_in(text: str) -> str:
    """Return a variable's value without outer spaces, quotes and a comment.

    The path of an existing file stays whole, because a member might have stored its data there.
    """
    text = text.strip()
    if quoted := _QUOTED.fullmatch(text):
        return quoted[2]
    return text if os.path.lexists(text) else re.sub(_COMMENT, "", text)
