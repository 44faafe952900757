"""The operations of `driver.py`, for each kind of client."""
