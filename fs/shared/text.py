"""Text that others have chosen, on its way to terminals, logs and mail."""


def printable(text: str) -> str:
    """Escapes the control and format characters."""
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in text)
