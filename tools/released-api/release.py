"""Reads rustdoc's JSON of one release, and finds the paths by which a program can name its items."""

import json
from collections import deque
from pathlib import Path
from typing import Any

Json = dict[str, Any]

# rustdoc gives the module that defines an item, which is often private. Most items are exported by their crate's root,
# or in the standard library by the first module of that path. These are the exceptions, by the start of the path.
EXPORTED_BY = {
    "axum_core::body": "axum::body",
    "axum_core::response": "axum::response",
    "clap_builder": "clap",
    "core::sync::atomic": "std::sync::atomic",
    "futures_core::future": "futures_util::future",
    "futures_core::stream": "futures_util::stream",
    "http_body::": "hyper::body",
    "hyper::body": "hyper::body",
    "prometheus::core": "prometheus::core",
    "prometheus::desc": "prometheus::core",
    "prometheus::metrics": "prometheus::core",
    "prometheus::proto": "prometheus::proto",
    "prost::encoding": "prost::encoding",
    "rand_core": "rand",
    "rustls_pki_types": "rustls::pki_types",
    "serde_core": "serde",
    "std::sync::mpsc": "std::sync::mpsc",
    "tokio::io": "tokio::io",
    "tokio::net": "tokio::net",
    "tokio::runtime::task": "tokio::task",
    "tokio::runtime": "tokio::runtime",
    "tokio::sync::mpsc": "tokio::sync::mpsc",
    "tokio::sync::oneshot": "tokio::sync::oneshot",
    "tokio::sync::watch": "tokio::sync::watch",
    "tokio::sync": "tokio::sync",
    "tokio::time": "tokio::time",
    "tokio_rustls::server": "tokio_rustls::server",
    "tonic::body": "tonic::body",
    "tonic::client": "tonic::client",
    "tonic::codec": "tonic_codec::codec",
    "tonic::codegen": "tonic::codegen",
    "tonic::metadata": "tonic::metadata",
    "tonic::server": "tonic::server",
    "tonic::service::interceptor": "tonic::service::interceptor",
    "tonic::transport": "tonic::transport",
    "tower_service": "tower",
    "tracing_core": "tracing",
}


class Unnameable(Exception):
    """An item has no public path, so no program can have written its name."""


def kind_of(item: Json) -> str:
    return str(next(iter(item["inner"])))


def is_hidden(item: Json) -> bool:
    return any("doc(hidden)" in json.dumps(attribute) for attribute in item["attrs"])


def is_public(item: Json) -> bool:
    return item["visibility"] == "public" and not is_hidden(item)


class Release:
    def __init__(self, file: Path) -> None:
        self.document: Json = json.loads(file.read_bytes())
        # All public paths of each item, by its id. The shortest come first.
        self.paths: dict[int, list[str]] = {}
        modules = deque([("kontiki", self.item(self.document["root"]))])
        while modules:
            module_path, module = modules.popleft()
            for name, item in self.exports(module).items():
                path = f"{module_path}::{name.split()[0]}"
                self.paths.setdefault(item["id"], []).append(path)
                if kind_of(item) == "module":
                    modules.append((path, item))

    def item(self, item_id: int) -> Json:
        item: Json = self.document["index"][str(item_id)]
        return item

    def exports(self, module: Json) -> dict[str, Json]:
        """Returns a module's public items. The key has the name and the namespace, since a module and a function may share a name."""
        named: dict[str, Json] = {}
        from_globs: dict[str, Json] = {}
        for item in map(self.item, module["inner"]["module"]["items"]):
            if not is_public(item):
                continue
            name = item["name"]
            if use := item["inner"].get("use"):
                if str(use["id"]) not in self.document["index"]:
                    continue
                item = self.item(use["id"])
                if use["is_glob"]:
                    from_globs |= self.exports(item)
                    continue
                # A `use` also names the private module that shares the name of a public function.
                if not is_public(item):
                    continue
                name = use["name"]
            is_value = kind_of(item) in ("function", "constant", "static")
            named[f"{name} {'value' if is_value else 'type'}"] = item
        return from_globs | named

    def path_of(self, item_id: int) -> str:
        """Returns a path by which the test can name an item of this crate or of another."""
        if item_id in self.paths:
            return self.paths[item_id][0]
        summary = self.document["paths"].get(str(item_id))
        if summary is None or summary["crate_id"] == 0:
            raise Unnameable
        segments: list[str] = summary["path"]
        defined_at = "::".join(segments)
        for start, module in EXPORTED_BY.items():
            if defined_at.startswith(start):
                return f"{module}::{segments[-1]}"
        if segments[0] in ("std", "core", "alloc"):
            return f"std::{segments[1]}::{segments[-1]}"
        return f"{segments[0]}::{segments[-1]}"
