"""The S3 settings for deltalake: those of the `stoa` program, or else an AWS profile."""

import configparser
import os

from ... import _native
from ...errors import InvalidInput

_NO_CREDENTIALS = "no S3 credentials are configured"


def s3_options() -> dict[str, str]:
    variables = {name: value.strip() for name, value in os.environ.items() if value.strip()}
    try:
        return _native.s3_options(list(variables.items()))
    except InvalidInput as error:
        if not str(error).startswith(_NO_CREDENTIALS):
            raise
    if "AWS_PROFILE" not in variables:
        raise InvalidInput(
            f"{_NO_CREDENTIALS}; set AWS_PROFILE (also for the default profile), or AWS_WEB_IDENTITY_TOKEN_FILE and "
            "AWS_ROLE_ARN, or STOA_S3_INSTANCE_CREDENTIALS=true to use the role of an EC2 instance, or "
            "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"
        )
    # deltalake takes only the credentials from a profile. These two variables have the lowest precedence.
    profile = _read_profile(variables["AWS_PROFILE"])
    defaults = {"AWS_DEFAULT_REGION": profile.get("region", ""), "AWS_ENDPOINT": profile.get("endpoint_url", "")}
    options = _native.s3_options(list((defaults | variables | {"AWS_SKIP_SIGNATURE": "true"}).items()))
    del options["AWS_SKIP_SIGNATURE"]
    # The AWS SDK falls back to the instance metadata service, and reads this only from the environment.
    os.environ.setdefault("AWS_EC2_METADATA_DISABLED", "true")
    # With an endpoint, deltalake would otherwise not use the SDK.
    return options | {"AWS_FORCE_CREDENTIAL_LOAD": "true"}


def _read_profile(name: str) -> dict[str, str]:
    files = {"AWS_CONFIG_FILE": "~/.aws/config", "AWS_SHARED_CREDENTIALS_FILE": "~/.aws/credentials"}
    paths = [os.path.expanduser(os.environ.get(variable) or default) for variable, default in files.items()]
    parser = configparser.RawConfigParser(strict=False, inline_comment_prefixes=("#", ";"))
    for path in paths:
        try:
            parser.read(path, encoding="utf-8")
        except configparser.Error, UnicodeError:
            # The parser's message quotes the line, which may hold a secret.
            raise InvalidInput(f"{path} is not a valid AWS configuration file") from None
    if not (sections := [parser[title] for title in (f"profile {name}", name) if title in parser]):
        raise InvalidInput(f"AWS_PROFILE is {name}, but neither {' nor '.join(paths)} has that profile")
    profile = {key: value for section in sections for key, value in section.items()}
    for line in parser.get(f"services {profile.get('services')}", "s3", fallback="").splitlines():
        key, _, value = line.partition("=")
        profile[key.strip()] = value.strip()
    return profile
