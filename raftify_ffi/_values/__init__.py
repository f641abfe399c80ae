"""Checks type annotations, and encodes and decodes the values of replicated classes.

- `generics.py`: classes with type parameters. `hints.py`: resolving annotations.
- `type_info.py`: annotations as trees. `model_fields.py`: the fields of pydantic models.
- `annotations.py`: the types that survive a round trip, and their text.
- `type_syntax.py`: the parser of that text. `type_text.py`: the types that it describes.
- `lossless.py` and `complete.py`: the values and the data that need no conversion. `records.py`: plain classes.
- `coders.py`: msgspec's encoders and decoders, with models.
- `values.py`, `result_encoder.py` and `rows.py`: encoding and decoding. `validation.py`: validation of untrusted calls.
- `stored.py`: decoding that preserves stored values. `compare.py`: values changed by decoding.
- `shapes.py`: the pieces of a large value. `zones.py`: stored time zones.
- `exact_models.py` and `model_marks.py`: stored models that differ from their declared types.
- `patterns.py` and `slow_patterns.py`: the patterns of models that `re` cannot match in time.
- `since.py`, `additions.py` and `defaults.py`: `Since`. `added_values.py`: added enum and `Literal` values.
- `widening.py`: conversion to wider types. `json_type.py`: `Json`. `table_types.py`: tables.
"""
