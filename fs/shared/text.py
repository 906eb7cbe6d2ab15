"""Text that others have chosen, on its way to terminals, logs and mail."""


def printable(text: str, *, keep: str = "") -> str:
    """Escapes the control and format characters that are not in `keep`."""
    return "".join(char if char.isprintable() or char in keep else ascii(char)[1:-1] for char in text)
