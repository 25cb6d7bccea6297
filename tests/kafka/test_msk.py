"""The tokens that a worker sends for MSK IAM equal those of AWS's signer. Nothing here contacts AWS."""

import json
import os
from base64 import urlsafe_b64decode
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock, patch
from urllib.parse import parse_qsl

import pytest

from kafka_services.logins import LoginRecorder, Service
from kafka_services.tools import full

REGION, ROLE = "eu-north-1", "arn:aws:iam::123456789012:role/ingest"
SECRET, SESSION = "hidden/key+", "hidden/session+=="


def credentials(key):
    """Answers as STS or as the Pod Identity agent, with credentials that expire soon."""

    def answer(request):
        expiration = f"{datetime.now(UTC) + timedelta(seconds=16):%FT%TZ}"
        fields = {"AccessKeyId": key, "SecretAccessKey": SECRET, "Expiration": expiration}
        if not (action := request.parameters.get("Action")):
            return 200, json.dumps({**fields, "Token": SESSION})
        xml = "".join(f"<{name}>{value}</{name}>" for name, value in {**fields, "SessionToken": SESSION}.items())
        for name in ("Credentials", f"{action}Result", f"{action}Response"):
            xml = f"<{name}>{xml}</{name}>"
        return 200, xml

    return answer


@pytest.fixture(autouse=True)
def aws(pipeline, monkeypatch):
    pipeline.define()
    (pipeline.dir / "token").write_text("hidden-first\n")
    for name in [name for name in os.environ if name.startswith("AWS_")]:
        monkeypatch.delenv(name)
    with Service(credentials("ASIAFIRSTEXAMPLEKEY1")) as service:
        for name, value in {
            "AWS_ACCESS_KEY_ID": "AKIASTATIC",
            "AWS_SECRET_ACCESS_KEY": SECRET,
            "AWS_REGION": REGION,
            "AWS_ENDPOINT_URL": service.url,
            "AWS_EC2_METADATA_DISABLED": "true",
            "AWS_ROLE_ARN": ROLE,
            "AWS_WEB_IDENTITY_TOKEN_FILE": pipeline.dir / "token",
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{service.url}/v1/credentials",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": pipeline.dir / "token",
        }.items():
            monkeypatch.setenv(name, str(value))
        yield service
    assert not any("hidden" in worker.log() for worker in pipeline.workers)


@pytest.fixture
def recorder():
    with LoginRecorder() as recorder:
        yield recorder


def start(pipeline, recorder, *more):
    properties = [
        "security.protocol=SASL_PLAINTEXT",
        "sasl.mechanism=AWS_MSK_IAM",
        "sasl.jaas.config=software.amazon.msk.auth.iam.IAMLoginModule required;",
        "sasl.client.callback.handler.class=software.amazon.msk.auth.iam.IAMClientCallbackHandler",
        *more,
    ]
    with patch.dict(os.environ, STOA_LOG="trace,quinn=off,quinn_proto=off"):
        return pipeline.start(*(f"-X{each}" for each in properties), brokers=recorder.address)


def parse(token):
    assert not set(token) & set("+/=")
    url, query = urlsafe_b64decode(token + "==").decode().split("?")
    fields = dict(parse_qsl(query), url=url)
    assert fields.pop("User-Agent")
    return fields


def check_login(pipeline, recorder, key, session=SESSION):
    # These take a second to import, which every test process would pay.
    from aws_msk_iam_sasl_signer.MSKAuthTokenProvider import generate_auth_token_from_credentials_provider as sign
    from botocore.credentials import CredentialProvider, Credentials

    def find():
        logins = (parse(login["auth"].removeprefix("Bearer ")) for login in recorder.logins)
        return next((login for login in logins if login["X-Amz-Credential"].startswith(key)), None)

    sent = pipeline.wait(f"a login with {key}", find)
    with patch("botocore.auth.get_current_datetime", return_value=datetime.fromisoformat(sent["X-Amz-Date"])):
        expected, _ = sign(REGION, Mock(CredentialProvider, load=lambda: Credentials(key, SECRET, session)))
    assert sent == parse(expected)


def test_access_keys_sign_the_token(pipeline, recorder, aws):
    start(pipeline, recorder)
    check_login(pipeline, recorder, "AKIASTATIC", session=None)
    assert not aws.requests


@full
@pytest.mark.parametrize("source", ["web_identity", "container"])
def test_the_role_of_a_pod_is_renewed_with_its_rotated_token(pipeline, recorder, aws, source):
    start(pipeline, recorder, f"aws.credentials.source={source}")
    check_login(pipeline, recorder, "ASIAFIRSTEXAMPLEKEY1")
    (pipeline.dir / "token").write_text("hidden-second")
    aws.answer = lambda request: credentials("ASIASECOND")(request) if "hidden-second" in str(request) else (400, "")
    check_login(pipeline, recorder, "ASIASECOND")
    first = aws.requests[0]
    assert (first.authorization if source == "container" else first.parameters["WebIdentityToken"]) == "hidden-first"


@full
def test_another_role_is_assumed(pipeline, recorder, aws):
    start(pipeline, recorder, f"aws.role.arn={ROLE}2", "aws.role.external.id=shop")
    check_login(pipeline, recorder, "ASIAFIRSTEXAMPLEKEY1")
    expected = {"RoleArn": f"{ROLE}2", "ExternalId": "shop", "RoleSessionName": "stoa-ingest"}
    assert expected.items() <= aws.requests[0].parameters.items()
    assert "Credential=AKIASTATIC/" in aws.requests[0].authorization


@full
@pytest.mark.parametrize(
    "setting", ["credentials.source=web_identity", "credentials.source=container", f"role.arn={ROLE}"]
)
def test_a_refusal_is_explained_without_secrets(pipeline, recorder, aws, setting):
    aws.answer = lambda request: (403, f"<Code>AccessDenied</Code>{request}")
    worker = start(pipeline, recorder, f"aws.{setting}")
    pipeline.wait("the warning", lambda: "cannot get an MSK IAM token" in worker.log())
    assert "HTTP 403 (AccessDenied)" in worker.log()
    assert not recorder.logins
