"""The answer to a request without a valid token: JSON for programs, and a few sentences for people in a browser."""

from typing import Final

from starlette.datastructures import Headers, QueryParams
from starlette.responses import HTMLResponse, Response

from pyminuteman._system.http_server import Message
from pyminuteman.server.answers import ApiError, error_body

_PROMPT: Final = 'Basic realm="minuteman", charset="UTF-8"'
"""It makes a browser ask for a password. The browser shows the answer's body only if its user cancels that."""
_NO_PROMPT: Final = 'Bearer realm="minuteman"'
_PAGE: Final = """<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<link rel="icon" href="data:,">
<title>{title}</title>
<h1>{title}</h1>
{advice}
</html>
"""
_HOW_TO_LOG_IN: Final = """<p>Enter any user name, and the token as the password.
The tokens are in the file that the daemon's <code>api.token_file</code> names.</p>
<p><a href="?login">Log in</a></p>"""
_NO_TOKENS: Final = "<p>This daemon accepts no tokens. Give your browser a certificate of its <code>api.client_ca</code>.</p>"


class Unauthorized(ApiError):
    """A request over TCP has neither a valid token nor a certificate."""

    def __init__(self, *, has_token: bool, accepts_tokens: bool) -> None:
        message = "the token is wrong" if has_token and accepts_tokens else "a token or a certificate is needed"
        super().__init__(401, "unauthorized", message, "send Authorization: Bearer TOKEN, with a token of api.token_file")
        self._has_token, self._accepts_tokens = has_token, accepts_tokens

    def response(self, scope: Message) -> Response:
        """The answer, with the challenge that RFC 9110, section 15.5.2 requires of it."""
        headers = Headers(scope=scope)
        if "text/html" in headers.get("accept", ""):
            return self._page(wants_prompt="login" in QueryParams(scope["query_string"]))
        # A prompt would hold up the request of the page's script, and hide why it has failed.
        is_of_script = self._has_token and headers.get("sec-fetch-dest") == "empty"
        challenge = {"www-authenticate": _NO_PROMPT if is_of_script else _PROMPT}
        return Response(error_body(self.code, self.message, self.hint), self.status, challenge, "application/json")

    def _page(self, *, wants_prompt: bool) -> Response:
        if not self._accepts_tokens:
            title, advice, challenge = "A certificate is needed", _NO_TOKENS, _NO_PROMPT
        elif not self._has_token:
            title, advice, challenge = "A token is needed", _HOW_TO_LOG_IN, _PROMPT
        else:
            # The link always prompts, because a browser may send the wrong token again by itself.
            title, advice, challenge = "The token is wrong", _HOW_TO_LOG_IN, _PROMPT if wants_prompt else _NO_PROMPT
        return HTMLResponse(_PAGE.format(title=title, advice=advice), self.status, {"www-authenticate": challenge})
