"""Formats commands and replies for the report of a difference."""

SHOWN_BYTES_MAX = 600


def show_command(command):
    """Formats a command so that it can be pasted into redis-cli."""
    return " ".join(quote(argument) for argument in command)


def quote(argument):
    if argument and all(32 < byte < 127 and byte not in b"\"'\\" for byte in argument):
        return argument.decode()
    escaped = (chr(byte) if 32 <= byte < 127 and byte not in b'"\\' else f"\\x{byte:02x}" for byte in argument)
    return '"' + "".join(escaped) + '"'


def show_reply(reply):
    text = repr(reply)
    return text if len(text) <= SHOWN_BYTES_MAX else text[:SHOWN_BYTES_MAX] + "…"
