"""Checks the web console's command line view, in which a user types Redis commands."""

import json

LAST_REPLY = "document.querySelector('.terminal > :last-child > :last-child').textContent"


def test_command_line(console):
    page, user = console.open(view="command-line")

    def expect(line, reply):
        user.fill("Command", line)
        page.press("Enter")
        page.wait(f"{LAST_REPLY}.startsWith({json.dumps(reply)})", f"{line} to reply {reply}")

    expect("""RPUSH cli "a b\\n" '<img src=x onerror=window.owned=1>' é""", "(integer) 3")
    expect("LRANGE cli 0 -1", '1) "a b\\n"\n2) "<img src=x onerror=window.owned=1>"\n3) "é"')
    expect("GET cli", "(error) WRONGTYPE")
    expect('GET "cli', "(error) Unbalanced quotes")
    expect("MULTI", "(error) This command needs a connection")
    expect("SELECT 2", "OK")
    expect("NOSUCH", "(error) ERR unknown command")
    expect("INCRBY cli 9223372036854775807", "(integer) 9223372036854775807")
    # The reply stays pending while a dialog asks for confirmation.
    expect("FLUSHDB", "…")
    user.click("Cancel")
    user.wait_for_text("(cancelled)")
    # The two DELs that return 1 remove the counter from database 2, and then the list from the default one.
    expect("DEL cli", "(integer) 1")
    user.fill("Namespace", "99999")
    expect("DEL cli", "(error) ")
    user.fill("Namespace", "default")
    expect("DEL cli", "(integer) 1")
    expect('ECHO "\\xff\\x00"', '"\\xff\\x00"')
    assert page.run("window.owned === undefined && !document.querySelector('main img')")
