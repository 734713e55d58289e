"""Writes the types, bounds and generics of rustdoc's JSON as Rust source."""

from dataclasses import dataclass, replace

from release import Json, Release, Unnameable, kind_of

PRELUDE = {
    "std::boxed::Box",
    "std::clone::Clone",
    "std::cmp::Eq",
    "std::cmp::Ord",
    "std::cmp::PartialEq",
    "std::cmp::PartialOrd",
    "std::convert::From",
    "std::convert::Into",
    "std::convert::TryFrom",
    "std::default::Default",
    "std::future::Future",
    "std::marker::Copy",
    "std::marker::Send",
    "std::marker::Sized",
    "std::marker::Sync",
    "std::marker::Unpin",
    "std::option::Option",
    "std::result::Result",
    "std::string::String",
    "std::vec::Vec",
}


def angled(parts: list[str]) -> str:
    return f"<{', '.join(parts)}>" if parts else ""


def has_bindings(path: Json) -> bool:
    """Returns whether a trait's path fixes an associated type, as `Iterator<Item = u8>` does."""
    arguments = path["args"]
    return arguments is not None and ("parenthesized" in arguments or bool(arguments["angle_bracketed"]["constraints"]))


@dataclass(frozen=True)
class Generics:
    """The generic parameters and the `where` predicates that are in scope."""

    lifetimes: tuple[str, ...] = ()
    parameters: tuple[str, ...] = ()
    predicates: tuple[str, ...] = ()

    def __add__(self, other: "Generics") -> "Generics":
        return Generics(self.lifetimes + other.lifetimes, self.parameters + other.parameters, self.predicates + other.predicates)

    def declaration(self) -> str:
        return angled([*self.lifetimes, *self.parameters])

    def names(self) -> list[str]:
        """Returns the names of the type and const parameters."""
        return [parameter.removeprefix("const ").split(":")[0] for parameter in self.parameters]

    def arguments(self) -> str:
        return angled([lifetime.split(":")[0] for lifetime in self.lifetimes] + self.names())

    def where_clause(self) -> str:
        return f" where {', '.join(self.predicates)}" if self.predicates else ""


@dataclass(frozen=True)
class Syntax:
    release: Release
    self_type: str = "Self"
    # The trait that a path such as `Self::Item` refers to.
    self_trait: str = ""
    # The name to write for a lifetime that the source has left out.
    elided: str = ""
    # The traits in the bounds of the generics that are being written. `T::Item` has only the id of its trait.
    traits_in_scope: tuple[Json, ...] = ()

    def within(self, self_type: str, self_trait: str = "") -> "Syntax":
        return replace(self, self_type=self_type, self_trait=self_trait)

    def lifetime(self, name: str | None) -> str:
        return self.elided or name or "" if name in (None, "'_") else str(name)

    def type(self, node: Json) -> str:
        [(kind, value)] = node.items()
        match kind:
            case "resolved_path":
                return self.path(value)
            case "generic":
                return self.self_type if value == "Self" else str(value)
            case "primitive":
                return "!" if value == "never" else str(value)
            case "tuple":
                return f"({', '.join(map(self.type, value))}{',' if len(value) == 1 else ''})"
            case "slice":
                return f"[{self.type(value)}]"
            case "array":
                return f"[{self.type(value['type'])}; {value['len']}]"
            case "borrowed_ref":
                return self.reference(value)
            case "impl_trait":
                return f"impl {self.bounds(value)}"
            case "dyn_trait":
                traits = [self.binder(trait) + self.path(trait["trait"]) for trait in value["traits"]]
                lifetimes = [self.lifetime(value["lifetime"])] if value["lifetime"] else []
                return f"dyn {' + '.join(traits + lifetimes)}"
            case "function_pointer":
                inputs = [parameter for _, parameter in value["sig"]["inputs"]]
                return f"{self.binder(value)}fn{self.callable(inputs, value['sig']['output'])}"
            case "qualified_path":
                return self.associated_type(value)
        raise NotImplementedError(f"a type of the kind {kind}")

    def reference(self, node: Json) -> str:
        target = self.type(node["type"])
        if target.startswith(("dyn ", "impl ")):
            target = f"({target})"
        words = [self.lifetime(node["lifetime"]), "mut" if node["is_mutable"] else "", target]
        return "&" + " ".join(word for word in words if word)

    def associated_type(self, node: Json) -> str:
        owner = self.type(node["self_type"])
        name = node["name"] + self.arguments(node["args"])
        if node["self_type"] == {"generic": "Self"} and self.self_trait:
            return f"<{owner} as {self.self_trait}>::{name}"
        if node["trait"] and node["trait"]["path"]:
            return f"<{owner} as {self.path(node['trait'])}>::{name}"
        for trait in self.traits_in_scope:
            if node["trait"] and trait["id"] == node["trait"]["id"] and not has_bindings(trait):
                return f"<{owner} as {self.path(trait)}>::{name}"
        return f"{owner}::{name}"

    def callable(self, inputs: list[Json], output: Json | None) -> str:
        # A function type has its own elided lifetimes.
        inner = replace(self, elided="")
        result = f" -> {inner.type(output)}" if output else ""
        return f"({', '.join(map(inner.type, inputs))}){result}"

    def path(self, node: Json, bindings: tuple[str, ...] = ()) -> str:
        try:
            path = self.release.path_of(node["id"])
        except Unnameable:
            return self.private_alias(node)
        if path in PRELUDE:
            path = path.rsplit("::")[-1]
        return path.removeprefix("kontiki::") + self.arguments(node["args"], bindings)

    def private_alias(self, node: Json) -> str:
        """Returns the type that a private alias stands for. Any other private item is unnameable."""
        item = self.release.document["index"].get(str(node["id"]))
        if item is None or kind_of(item) != "type_alias" or item["inner"]["type_alias"]["generics"]["params"]:
            raise Unnameable
        return self.type(item["inner"]["type_alias"]["type"])

    def arguments(self, node: Json | None, bindings: tuple[str, ...] = ()) -> str:
        if node is None:
            return angled(list(bindings))
        if parenthesized := node.get("parenthesized"):
            return self.callable(parenthesized["inputs"], parenthesized["output"])
        parts = []
        for argument in node["angle_bracketed"]["args"]:
            if "lifetime" in argument:
                parts.append(self.lifetime(argument["lifetime"]))
            elif "type" in argument:
                parts.append(self.type(argument["type"]))
            else:
                parts.append(argument["const"]["expr"])
        for constraint in node["angle_bracketed"]["constraints"]:
            binding = constraint["binding"]
            if "equality" in binding:
                parts.append(f"{constraint['name']} = {self.type(binding['equality']['type'])}")
            else:
                parts.append(f"{constraint['name']}: {self.bounds(binding['constraint'])}")
        return angled([*parts, *bindings])

    def binder(self, node: Json) -> str:
        names = [parameter["name"] for parameter in node["generic_params"]]
        return f"for{angled(names)} " if names else ""

    def bounds(self, nodes: list[Json]) -> str:
        parts = []
        for node in nodes:
            if bound := node.get("trait_bound"):
                maybe = "?" if bound["modifier"] == "maybe" else ""
                parts.append(self.binder(bound) + maybe + self.path(bound["trait"]))
            elif "outlives" in node:
                parts.append(self.lifetime(node["outlives"]))
            else:
                captured = [next(iter(argument.values())) for argument in node["use"]]
                parts.append(f"use<{', '.join(captured)}>")
        return " + ".join(parts)

    def generics(self, node: Json) -> Generics:
        lifetimes = []
        parameters = []
        for parameter in node["params"]:
            name = parameter["name"]
            [(kind, value)] = parameter["kind"].items()
            if kind == "lifetime":
                lifetimes.append(f"{name}: {' + '.join(value['outlives'])}".removesuffix(": "))
            elif kind == "const":
                parameters.append(f"const {name}: {self.type(value['type'])}")
            elif not value["is_synthetic"]:
                parameters.append(f"{name}: {self.bounds(value['bounds'])}".removesuffix(": "))
        predicates = []
        inner = self
        for predicate in node["where_predicates"]:
            if bound := predicate.get("bound_predicate"):
                predicates.append(f"{inner.binder(bound)}{inner.type(bound['type'])}: {inner.bounds(bound['bounds'])}")
                traits = tuple(one["trait_bound"]["trait"] for one in bound["bounds"] if "trait_bound" in one)
                inner = replace(inner, traits_in_scope=traits + inner.traits_in_scope)
            else:
                outlives = predicate["lifetime_predicate"]
                predicates.append(f"{outlives['lifetime']}: {' + '.join(outlives['outlives'])}")
        return Generics(tuple(lifetimes), tuple(parameters), tuple(predicates))
