"""The HTTP clients, which follow the page "How the HTTP clients behave" of Quorate's documentation."""
