#!/usr/bin/env python3
"""Generates docs/reference/api from the .proto files. Needs buf on PATH.

With --check, changes nothing and fails if the pages are out of date.
"""

import json
import re
import subprocess
import sys
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parent.parent
OUTPUT = REPOSITORY / "docs/reference/api"
PACKAGE = ".shoal.v1."
NOTICE = "<!-- Generated from the .proto files by `make docs-generate`. Do not edit. -->"
# The children of each kind of descriptor, with their field numbers in descriptor.proto.
CHILDREN = {
    "file": {"messageType": 4, "enumType": 5, "service": 6},
    "messageType": {"field": 2, "nestedType": 3, "enumType": 4},
    "nestedType": {"field": 2, "nestedType": 3, "enumType": 4},
    "enumType": {"value": 2},
    "service": {"method": 2},
}


def load():
    """Returns the services, and the messages and enums, by name. Adds "doc" to every descriptor."""
    command = ["buf", "build", "--exclude-imports", "-o", "-#format=json"]
    image = json.loads(subprocess.check_output(command, cwd=REPOSITORY / "proto"))
    services, types = {}, {}

    def visit(parent, kind, path, prefix, comments):
        for key, number in CHILDREN.get(kind, {}).items():
            for index, child in enumerate(parent.get(key, [])):
                child_path, name = (*path, number, index), prefix + child["name"]
                child["doc"] = markdown(comments.get(child_path, ""))
                if key in CHILDREN:
                    (services if key == "service" else types)[name] = child
                visit(child, key, child_path, name + ".", comments)

    for file in image["file"]:
        locations = file["sourceCodeInfo"]["location"]
        comments = {tuple(at["path"]): at["leadingComments"] for at in locations if "leadingComments" in at}
        visit(file, "file", (), "", comments)
    return services, types


def markdown(comment):
    """Converts a comment to one line for a table cell, escaping everything but code spans."""
    parts = " ".join(comment.split()).split("`")
    parts[::2] = [re.sub(r"([*<\[])", r"\\\1", part) for part in parts[::2]]
    return "`".join(parts).replace("|", r"\|")


def roles():
    """Returns the lowest role for each (service, method) that users can call."""
    table = REPOSITORY / "proto/rpc/src/method"
    source = "".join(path.read_text() for path in sorted(table.rglob("*.rs")))
    found = {}
    for service, constant in re.findall(r'\("shoal\.v1\.(\w+)", (?:\w+::)*(\w+)\)', source):
        entries = re.search(rf"const {constant}: &\[Method\] =(.*?)\];", source, re.S)[1]
        for entry in entries.split("rpc(")[1:]:
            if method := re.match(r'"(\w+)", (Local)?Operator', entry):
                role = re.search(r"\.(viewer|deployer)\(", entry)
                found[service, method[1]] = role[1] if role else "admin"
    return found


def link(full_name, page=""):
    name = full_name.removeprefix(PACKAGE)
    if name == full_name:
        return name.lstrip(".")
    return f"[{name}]({page}#{name.lower().replace('.', '')})"


def is_map(descriptor):
    return descriptor.get("options", {}).get("mapEntry", False)


def field_type(field, types):
    entry = types.get(field.get("typeName", "").removeprefix(PACKAGE), {})
    if is_map(entry):
        return "map of " + " to ".join(field_type(part, types) for part in entry["field"])
    name = link(field["typeName"]) if "typeName" in field else field["type"].removeprefix("TYPE_").lower()
    if field["label"] == "LABEL_REPEATED":
        return f"repeated {name}"
    return f"optional {name}" if field.get("proto3Optional") else name


def section(name, descriptor, headers, rows):
    table = "\n".join("| " + " | ".join(row) + " |" for row in [headers, ["---"] * len(headers), *rows])
    return "\n\n".join(filter(None, [f"## {name}", descriptor["doc"], table if rows else "No fields."]))


def service_section(name, service, role_of):
    def side(method, kind, streaming):
        return ("stream of " if method.get(streaming) else "") + link(method[kind], "messages.md")

    rows = [
        [
            f"`{method['name']}`",
            side(method, "inputType", "clientStreaming") + " → " + side(method, "outputType", "serverStreaming"),
            role_of[name, method["name"]],
            method["doc"],
        ]
        for method in service["method"]
    ]
    return section(name, service, ["Method", "Messages", "Role", "Description"], rows)


def type_section(name, types):
    descriptor = types[name]
    if "value" in descriptor:
        rows = [[f"`{value['name']}`", str(value["number"]), value["doc"]] for value in descriptor["value"]]
        return section(name, descriptor, ["Value", "Number", "Description"], rows)
    rows = []
    for field in descriptor.get("field", []):
        notes = [field["doc"]]
        if "oneofIndex" in field and not field.get("proto3Optional"):
            notes.append(f"Part of oneof `{descriptor['oneofDecl'][field['oneofIndex']]['name']}`.")
        if field.get("options", {}).get("debugRedact"):
            notes.append("**Sensitive.**")
        rows.append([f"`{field['name']}`", field_type(field, types), " ".join(notes).strip()])
    return section(name, descriptor, ["Field", "Type", "Description"], rows)


def reachable(roots, types):
    """Returns the names of the types that `roots` use, directly or indirectly, in order."""
    found, pending = set(), list(roots)
    while pending:
        name = pending.pop().removeprefix(PACKAGE)
        if name in types and name not in found:
            found.add(name)
            pending += [field.get("typeName", "") for field in types[name].get("field", [])]
    return sorted(name for name in found if not is_map(types[name]))


def pages():
    (services, types), role_of = load(), roles()
    sections, roots = [], ["ErrorReason"]
    for name, service in sorted(services.items()):
        service["method"] = [method for method in service["method"] if (name, method["name"]) in role_of]
        if service["method"]:
            sections.append(service_section(name, service, role_of))
            roots += [method[side] for method in service["method"] for side in ("inputType", "outputType")]
    yield "README.md", [
        "# gRPC API",
        "All services are in the package `shoal.v1`. The role is the lowest that may call the method.\n"
        "[Use the API](../../guides/api.md) explains connections, paging, watches and errors.",
        *sections,
    ]
    yield "messages.md", [
        "# API messages",
        "Sensitive fields are redacted for viewers, and for deployers outside their own stacks.",
        *(type_section(name, types) for name in reachable(roots, types)),
    ]


def main():
    for name, blocks in pages():
        path, text = OUTPUT / name, "\n\n".join([NOTICE, *blocks]) + "\n"
        if "--check" not in sys.argv:
            OUTPUT.mkdir(exist_ok=True)
            path.write_text(text)
        elif not path.exists() or path.read_text() != text:
            sys.exit(f'error: {path.relative_to(REPOSITORY)} is out of date; run "make docs-generate"')


if __name__ == "__main__":
    main()
