# syntax=registry.lan/buildpacks:1
{"not": "a Dockerfile"}
