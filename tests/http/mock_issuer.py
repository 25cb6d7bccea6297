"""An OpenID Connect issuer with a protected key set, key rotation and single-use refresh tokens."""

import time
from email.message import Message
from typing import Any
from urllib.parse import parse_qsl
from uuid import uuid4

import jwt
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

ANNA = {"email": "anna@example.com", "email_verified": True}


class Issuer:
    def __init__(self) -> None:
        self.url = ""
        self.keys_token = "first"
        self.fetches = 0
        self.refreshes = 0
        self.refresh_token = ""
        # The claims of the next ID token, or the error to return instead.
        self.claims: dict[str, Any] = ANNA
        self.error: tuple[int, object] | None = None
        self.rotate()

    def rotate(self) -> None:
        self.key = (uuid4().hex, Ed25519PrivateKey.generate())

    def token(self, **claims: Any) -> str:
        """A claim that is None is left out."""
        claims = {"iss": self.url, "aud": "stoa", "sub": "1", "exp": time.time() + 600} | claims
        present = {name: value for name, value in claims.items() if value is not None}
        return jwt.encode(present, jwt.Key.load(self.key[1], "EdDSA"), "EdDSA", {"kid": self.key[0]})

    def __call__(self, url: str, path: str, headers: Message, body: bytes) -> object:
        if path == "/keys":
            self.fetches += 1
            if headers["authorization"] != f"Bearer {self.keys_token}":
                return 403, {}
            kid, key = self.key
            return {"keys": [jwt.algorithms.OKPAlgorithm.to_jwk(key.public_key(), as_dict=True) | {"kid": kid}]}
        if path == "/.well-known/openid-configuration":
            return {
                "authorization_endpoint": f"{url}/authorize",
                "token_endpoint": f"{url}/token",
                "token_endpoint_auth_methods_supported": ["client_secret_post"],
            }
        return self.error or self._grant(dict(parse_qsl(body.decode())))

    def _grant(self, form: dict[str, str]) -> object:
        if (form.get("client_id"), form.get("client_secret")) != ("console", "sesame"):
            return 401, {"error": "invalid_client", "error_description": "send the secret in the body"}
        if form["grant_type"] == "refresh_token":
            self.refreshes += 1
            if form["refresh_token"] != self.refresh_token:
                return 400, {"error": "invalid_grant"}
        self.refresh_token = uuid4().hex
        return {"id_token": self.token(aud="console", **self.claims), "refresh_token": self.refresh_token}
