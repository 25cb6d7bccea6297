"""The reference of the HTTP API, from the OpenAPI document."""

import json
from pathlib import Path

from schemas import Schema, allowed, field_table, fields, sentence, table


def parameter_table(parameters: list[Schema]) -> str:
    rows = [
        (f"`{one['name']}`", one["in"], allowed(one["schema"]), "Required. " * one.get("required", False) + about(one))
        for one in parameters
    ]
    return table(["Parameter", "In", "Type", "Description"], rows) if rows else ""


def about(item: Schema) -> str:
    return sentence(item.get("description") or "")


def body(message: Schema) -> str:
    content = message.get("content", {}) | {media: {} for media in message.get("x-binary-media-types", [])}
    return ", or ".join(
        f"{allowed(form['schema'])} as `{media}`" if "schema" in form else f"`{media}`"
        for media, form in content.items()
    )


def response_table(responses: dict[str, Schema]) -> str:
    rows = [(status, body(response), about(response)) for status, response in responses.items()]
    headers = {name: header for response in responses.values() for name, header in response.get("headers", {}).items()}
    listed = "".join(f"- Response header `{name}`: {about(header)}\n" for name, header in headers.items())
    return table(["Status", "Body", "Description"], rows) + f"\n{listed}"


def page(document: Path) -> str:
    api = json.loads(document.read_text())
    operations = {
        f"{method.upper()} {path}": one for path, item in api["paths"].items() for method, one in item.items()
    }
    every = list(operations.values())
    # What all operations share is described once.
    parameters = [one for one in every[0]["parameters"] if all(one in other["parameters"] for other in every)]
    errors = {
        status: response
        for status, response in every[0]["responses"].items()
        if all(other["responses"].get(status) == response for other in every)
    }
    parts = [
        "# HTTP API reference",
        f"{about(api['info'])} The [guide](../guides/http.md) has examples.",
        "## All operations",
        f"Send `Authorization: Bearer TOKEN`. {about(api['components']['securitySchemes']['bearer'])}",
        parameter_table(parameters),
        response_table(errors),
    ]
    for tag in sorted({one["tags"][0] for one in every}):
        parts.append(f"## {tag.capitalize()} operations")
        for name, one in operations.items():
            if one["tags"][0] == tag:
                request = one.get("requestBody")
                parts += [
                    f"### `{name}`",
                    sentence(one.get("summary", "")),
                    about(one),
                    parameter_table([own for own in one["parameters"] if own not in parameters]),
                    f"Request body: {body(request)}. {about(request)}" if request else "",
                    response_table({status: own for status, own in one["responses"].items() if status not in errors}),
                ]
    parts.append("## Types")
    for name, schema in sorted(api["components"]["schemas"].items()):
        is_object = schema.get("type") == "object" and any(fields(schema))
        parts += [f"### {name}", about(schema), "" if is_object else f"Type: {allowed(schema)}.", field_table(schema)]
    return "\n\n".join(filter(None, parts))
