import re

from redis import exceptions


class CacheUnavailable(exceptions.ConnectionError):
    """The cache is unreachable, or cannot serve requests for now. `__cause__` is the client's error."""


class WaitTimeout(Exception):
    """Another caller was still loading the key when `wait` had elapsed."""


class LockTimeout(Exception):
    """The lock still had another owner when `wait` had elapsed."""


class LockLost(Exception):
    """The lock has expired or has a new owner."""


# Classes are matched by name, because older versions of redis-py lack some. Others keep the code in the message.
_DENIED = {"AuthenticationError", "AuthorizationError", "ExternalAuthProviderError"}
_TRANSIENT = {"ConnectionError", "OSError", "TimeoutError", "ClusterError", "SlotNotCoveredError", "TryAgainError"}
_TRANSIENT_CODES = {"LOADING", "CLUSTERDOWN", "TRYAGAIN", "MASTERDOWN", "UNKNOWN", "BUSY", "THROTTLED", "OOM"}
_NO_NODES = re.compile("cannot be connected|slots are not covered")


def _is_unavailable(error: BaseException) -> bool:
    classes = {base.__name__ for base in type(error).__mro__}
    if classes & _TRANSIENT or "OutOfMemoryError" in classes:
        return not classes & _DENIED  # redis-py derives its authentication errors from ConnectionError.
    if isinstance(error, exceptions.RedisClusterException):
        # A cluster client reports usage errors and a failed discovery of the nodes with the same class.
        return _is_unavailable(error.__cause__) if error.__cause__ else bool(_NO_NODES.search(str(error)))
    return isinstance(error, exceptions.ResponseError) and str(error).partition(" ")[0] in _TRANSIENT_CODES


def classify(error: Exception) -> Exception:
    """Wraps a client's error in CacheUnavailable if it is transient, and otherwise returns it unchanged."""
    if not _is_unavailable(error):
        return error
    unavailable = CacheUnavailable(f"the cache is unavailable: {str(error) or type(error).__name__}")
    unavailable.__cause__ = error
    return unavailable


def is_pool_full(error: Exception) -> bool:
    """Older versions of redis-py have no class for this error. The command has not been sent."""
    return type(error).__name__ == "MaxConnectionsError" or str(error) == "Too many connections"
