"""Writes Rust items that compile only while an item of a release is still what it was."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial

from release import Json, Unnameable, is_hidden, is_public, kind_of
from syntax import Generics, Syntax, angled

# Only nightly Rust can name the first three, and `Drop` is no bound that a program has use for.
IGNORED_TRAITS = {"Freeze", "StructuralPartialEq", "UnsafeUnpin", "Drop"}


def function(generics: Generics, parameters: list[str], result: str, body: str, qualifiers: str = "") -> str:
    arrow = f" -> {result}" if result else ""
    return f"{qualifiers}fn f{generics.declaration()}({', '.join(parameters)}){arrow}{generics.where_clause()} {{ {body} }}"


def identifier(item: Json) -> str:
    return f"r#{item['name']}" if item["name"] in ("type", "ref", "match") else str(item["name"])


def if_nameable(write: Callable[[], str]) -> Iterator[str]:
    try:
        yield write()
    except Unnameable:
        return


def call(syntax: Syntax, item: Json, callee: str, outer: Generics) -> str:
    """Returns a function with the released signature, which passes its arguments to `callee`."""
    definition = item["inner"]["function"]
    own = syntax.generics(definition["generics"])
    generics = outer + own
    inputs = definition["sig"]["inputs"]
    types = [syntax.type(parameter) for _, parameter in inputs]
    # A result borrows from `&self` by a rule that a plain function does not have, so that lifetime needs a name.
    receiver = inputs[0][1].get("borrowed_ref") if inputs and inputs[0][0] == "self" else None
    output = definition["sig"]["output"]
    result = syntax.type(output) if output else ""
    if receiver and output:
        named = replace(syntax, elided=receiver["lifetime"] or "'this")
        if named.type(output) != result:
            result = named.type(output)
            types[0] = named.type(inputs[0][1])
            generics += Generics(lifetimes=() if receiver["lifetime"] else ("'this",))
    names = [f"a{position}" for position in range(len(inputs))]
    turbofish = f"::{angled(own.names())}" if own.parameters else ""
    body = f"{callee}{turbofish}({', '.join(names)})"
    qualifiers = "const " if definition["header"]["is_const"] else ""
    if definition["header"]["is_async"]:
        qualifiers = "async "
        body += ".await"
    return function(generics, [f"{name}: {type_}" for name, type_ in zip(names, types, strict=True)], result, body, qualifiers)


def constant(syntax: Syntax, type_: Json, path: str, generics: Generics) -> str:
    return function(generics, [], "", f"let _: {syntax.type(type_)} = {path};")


def members(syntax: Syntax, items: list[Json], owner: str, generics: Generics) -> Iterator[str]:
    """Uses the methods and constants of a type or a trait."""
    for item in items:
        path = f"{owner}::{identifier(item)}"
        if kind_of(item) == "function":
            yield from if_nameable(partial(call, syntax, item, path, generics))
        elif kind_of(item) == "assoc_const":
            yield from if_nameable(partial(constant, syntax, item["inner"]["assoc_const"]["type"], path, generics))


def fields_of(syntax: Syntax, kind: Json | str) -> list[Json]:
    if isinstance(kind, str):
        return []
    [shape] = kind.values()
    ids = shape if isinstance(shape, list) else shape["fields"]
    return [syntax.release.item(field_id) for field_id in ids]


def construct(syntax: Syntax, kind: Json | str, path: str, generics: Generics) -> str:
    """Returns a function that builds a struct or a variant from all of its fields."""
    fields = fields_of(syntax, kind)
    is_tuple = "tuple" in kind
    names = [f"a{field['name']}" if is_tuple else identifier(field) for field in fields]
    parameters = [f"{name}: {syntax.type(field['inner']['struct_field'])}" for name, field in zip(names, fields, strict=True)]
    body = path
    if is_tuple:
        body += f"({', '.join(names)})"
    elif isinstance(kind, dict):
        body += f" {{ {', '.join(names)} }}"
    return function(generics, parameters, syntax.self_type, body)


def struct(syntax: Syntax, item: Json, path: str, generics: Generics) -> Iterator[str]:
    kind = item["inner"]["struct"]["kind"]
    fields = fields_of(syntax, kind)
    if all(map(is_public, fields)) and "non_exhaustive" not in item["attrs"]:
        yield from if_nameable(partial(construct, syntax, kind, path, generics))
        return

    def read(field: Json) -> str:
        body = f"let _: {syntax.type(field['inner']['struct_field'])} = value.{identifier(field)};"
        return function(generics, [f"value: {syntax.self_type}"], "", body)

    for field in filter(is_public, fields):
        yield from if_nameable(partial(read, field))


def enum(syntax: Syntax, item: Json, path: str, generics: Generics) -> Iterator[str]:
    variants = [syntax.release.item(variant_id) for variant_id in item["inner"]["enum"]["variants"]]
    for variant in variants:
        if not is_hidden(variant) and "non_exhaustive" not in variant["attrs"]:
            yield from if_nameable(partial(construct, syntax, variant["inner"]["variant"]["kind"], f"{path}::{variant['name']}", generics))
    if variants and "non_exhaustive" not in item["attrs"] and not any(map(is_hidden, variants)):
        patterns = " | ".join(f"{path}::{variant['name']} {{ .. }}" for variant in variants)
        yield function(generics, [f"value: {syntax.self_type}"], "", f"let ({patterns}) = value;")


def impls(syntax: Syntax, ids: list[int], of_type: Generics) -> Iterator[str]:
    """Uses the methods of inherent impls, and demands the traits of the others, auto traits included.

    `of_type` has the generics of the type's definition.
    """
    traits: dict[tuple[Generics, str], list[str]] = {}
    for item in map(syntax.release.item, ids):
        block = item["inner"]["impl"]
        if block["blanket_impl"] or block["is_negative"] or is_hidden(item):
            continue
        if block["trait"] and block["trait"]["path"].split("::")[-1] in IGNORED_TRAITS:
            continue
        items = [syntax.release.item(member_id) for member_id in block["items"]]
        try:
            # An anonymous lifetime in the header may occur in the members, as part of `Self`.
            header = replace(syntax, elided="'header")
            owner = header.type(block["for"])
            inner = syntax.within(owner)
            generics = inner.generics(block["generics"])
            if block["is_synthetic"]:
                # rustdoc leaves the type's own bounds out of an auto trait's impl.
                generics = of_type + Generics(predicates=generics.predicates)
            trait = ""
            if block["trait"]:
                header = header.within(owner, header.within(owner).path(block["trait"]))
                types = [(member["name"], member["inner"]["assoc_type"]) for member in items if kind_of(member) == "assoc_type"]
                bindings = tuple(f"{name} = {header.type(type_['type'])}" for name, type_ in types)
                trait = header.path(block["trait"], bindings)
        except Unnameable:
            continue
        if "'header" in owner + trait:
            generics += Generics(lifetimes=("'header",))
        if trait:
            traits.setdefault((generics, owner), []).append(trait)
        else:
            yield from members(inner, list(filter(is_public, items)), f"<{owner}>", generics)
    for (generics, owner), names in traits.items():
        yield function(generics, [f"value: Box<{owner}>"], f"Box<impl {' + '.join(sorted(names))} + ?Sized>", "value")


def implement(syntax: Syntax, definition: Json, trait: str, generics: Generics) -> str:
    """Returns an impl of the trait with only the items that the release requires. Its associated types are those of another impl."""
    own = syntax.within("Self")
    written = []
    for item in map(syntax.release.item, definition["items"]):
        [(kind, member)] = item["inner"].items()
        if kind == "assoc_type":
            written.append(f"type {item['name']} = This::{item['name']};")
        elif kind == "assoc_const" and member["value"] is None:
            written.append(f"const {item['name']}: {own.type(member['type'])} = This::{item['name']};")
        elif kind == "function" and not member["has_body"]:
            parameters = [f"{'self' if name == 'self' else '_'}: {own.type(type_)}" for name, type_ in member["sig"]["inputs"]]
            result = own.type(member["sig"]["output"]) if member["sig"]["output"] else ""
            body = "async { panic!() }" if result.startswith("impl Future") else "panic!()"
            qualifiers = "async " if member["header"]["is_async"] else ""
            method = function(own.generics(member["generics"]), parameters, result, body, qualifiers)
            written.append(method.replace("fn f", f"fn {item['name']}", 1))
    if definition["bounds"]:
        generics += Generics(predicates=(f"Self: {own.bounds(definition['bounds'])}",))
    block = f"impl{generics.declaration()} {trait} for Own<This>{generics.where_clause()} {{ {' '.join(written)} }}"
    return f"fn f() {{ struct Own<This>(This); {block} }}"


def trait(syntax: Syntax, item: Json, path: str) -> Iterator[str]:
    definition = item["inner"]["trait"]
    parameters = syntax.generics(definition["generics"])
    bound = path + parameters.arguments()
    generics = parameters + Generics(parameters=(f"This: {bound}",))
    items = [member for member in map(syntax.release.item, definition["items"]) if not is_hidden(member)]
    yield from members(syntax.within("This"), items, f"<This as {bound}>", generics)
    yield from if_nameable(partial(implement, syntax, definition, bound, generics))
    yield from impls(syntax, definition["implementations"], Generics())
    if definition["is_dyn_compatible"] and all(kind_of(member) != "assoc_type" for member in items) and not definition["bounds"]:
        yield function(parameters, [f"_: &dyn {bound}"], "", "")


def uses(syntax: Syntax, item: Json, path: str) -> Iterator[str]:
    """Returns the uses of an item with the public path `path`."""
    [(kind, definition)] = item["inner"].items()
    if kind in ("struct", "enum"):
        generics = syntax.generics(definition["generics"])
        shape = struct if kind == "struct" else enum
        yield from shape(syntax.within(path + generics.arguments()), item, path, generics)
        yield from impls(syntax, definition["impls"], generics)
    elif kind == "trait":
        yield from trait(syntax, item, path)
    elif kind == "function":
        yield from if_nameable(partial(call, syntax, item, path, Generics()))
    elif kind in ("constant", "static"):
        yield from if_nameable(partial(constant, syntax, definition["type"], path, Generics()))
    elif kind == "type_alias":
        generics = syntax.generics(definition["generics"])
        parameter = f"value: Box<{path}{generics.arguments()}>"
        yield from if_nameable(lambda: function(generics, [parameter], f"Box<{syntax.type(definition['type'])}>", "value"))
