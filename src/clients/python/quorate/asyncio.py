"""The classes of `quorate` for asyncio. Operations, results and exceptions are those of `quorate` itself."""

from ._async_cache import Cache, Lock
from ._async_client import Client, Watch

__all__ = ["Cache", "Client", "Lock", "Watch"]
