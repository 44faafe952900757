"""Selects the tests of a mixed cluster only if --upgrade names the old binary."""


def pytest_collection_modifyitems(config, items):
    if config.option.upgrade:
        return
    deselected = [item for item in items if item.get_closest_marker("upgrade")]
    config.hook.pytest_deselected(items=deselected)
    items[:] = [item for item in items if item not in deselected]
