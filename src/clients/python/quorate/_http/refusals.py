"""Converts refusals to exceptions. The outcome of such an exception describes only its own attempt."""

import json
from collections.abc import Mapping
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Any

from .. import _errors
from .._errors import Refused, TransientRefusal, VersionMismatch
from .messages import MALFORMED, Response

_TYPE_PREFIX = "/problems/"
_TRANSIENT_STATUSES = {408, 429, 500, 502, 503, 504}
_CLASSES: dict[str | None, type[Refused]] = {
    "version-mismatch": VersionMismatch,
    "stale-fence": _errors.StaleFence,
    "not-a-number": _errors.NotANumber,
    "unauthenticated": _errors.Unauthenticated,
    "forbidden": _errors.Forbidden,
    "too-large": _errors.TooLarge,
    "quota-exceeded": _errors.QuotaExceeded,
    "request-expired": _errors.RequestExpired,
}


def from_problem(status: int, problem: Mapping[str, Any]) -> Refused:
    """Converts a problem document, which is empty if the response had none."""
    uri = problem.get("type")
    name = uri.removeprefix(_TYPE_PREFIX) if isinstance(uri, str) and uri.startswith(_TYPE_PREFIX) else None
    # `origin-failed` has the status 502, but reports that the node could not fetch the key from an origin server.
    is_transient = status in _TRANSIENT_STATUSES and name != "origin-failed"
    error_class = TransientRefusal if is_transient else _CLASSES.get(name, Refused)

    error = error_class(f"{name}: {problem.get('detail')}" if name else f"the response has HTTP status {status}")
    error.status = status
    error.type = name
    error.request_id = problem.get("request_id")
    if isinstance(error, VersionMismatch):
        error.current_version = problem.get("current_version")
    if isinstance(retry_after_ms := problem.get("retry_after_ms"), int):
        error.retry_after = retry_after_ms / 1000

    # The outcome is whether a write may have happened. Unless the problem states it, only a 3xx or 4xx rules that out.
    error.outcome = "not_applied" if 300 <= status < 500 else "unknown"
    if problem.get("outcome") in ("not_applied", "unknown"):
        error.outcome = problem["outcome"]
    # A proxy may have sent an earlier copy of an expired write, whose result the cluster has since forgotten.
    if isinstance(error, _errors.RequestExpired):
        error.outcome = "unknown"
    return error


def from_response(response: Response) -> Refused:
    try:
        problem = json.loads(response.body)
    except MALFORMED:
        problem = None

    error = from_problem(response.status, problem if isinstance(problem, dict) else {})
    if error.retry_after is None and "retry-after" in response.headers:
        error.retry_after = _retry_after(response.headers)
    return error


def _retry_after(headers: Mapping[str, str]) -> float | None:
    text = headers["retry-after"].strip()
    if text.isdecimal():
        return float(text)

    # A date is compared with the sender's own time if possible, because the local clock may differ from it.
    try:
        now = parsedate_to_datetime(headers["date"]) if "date" in headers else datetime.now(UTC)
        return max(0, (parsedate_to_datetime(text) - now).total_seconds())
    except (ValueError, TypeError):
        return None
