"""Counts the work that something does."""


def calls_of(monkeypatch, owner, name):
    """A list that gets the arguments of each further call of a function or method, which still does its work."""
    calls, real = [], getattr(owner, name)

    def noting(*values, **named):
        calls.append(values)
        return real(*values, **named)

    monkeypatch.setattr(owner, name, noting)
    return calls
