"""Encodes the few Flight SQL messages that the client sends, and decodes the google.rpc messages that it receives.

Each has only a few fields, so the code is handwritten. This avoids the protobuf runtime, whose version requirements
often conflict with those of other packages.

Encoding: https://protobuf.dev/programming-guides/encoding/
"""

from __future__ import annotations

from collections.abc import Iterator

_FLIGHT_SQL = "type.googleapis.com/arrow.flight.protocol.sql."


def _varint(value: int) -> bytes:
    """Encodes a varint: groups of seven bits, least significant first."""
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def field(number: int, value: bytes) -> bytes:
    """Encodes a length-delimited field: bytes, a string or a message."""
    return _varint(number << 3 | 2) + _varint(len(value)) + value


def integer(number: int, value: int) -> bytes:
    """Encodes a field with a non-negative integer or an enum."""
    return _varint(number << 3) + _varint(value)


def flag(number: int) -> bytes:
    """Encodes a Boolean field with the value true."""
    return integer(number, 1)


def command(name: str, fields: bytes = b"") -> bytes:
    """Encodes a Flight SQL message with these fields as a `google.protobuf.Any`."""
    return field(1, (_FLIGHT_SQL + name).encode()) + field(2, fields)


def content(message: bytes) -> bytes:
    """Returns the payload of a `google.protobuf.Any`."""
    return first(message, 2)


def first(message: bytes, number: int) -> bytes:
    """Returns the first length-delimited field with this number, or empty bytes if there is none."""
    return next((value for key, value in fields(message) if key == number and isinstance(value, bytes)), b"")


def fields(message: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yields the number and value of each field, in order.

    Raises `ValueError` if the message is malformed.
    """
    offset = 0

    def number() -> int:
        nonlocal offset
        value = shift = 0
        while offset < len(message) and shift < 70:
            byte = message[offset]
            offset += 1
            value |= (byte & 0x7F) << shift
            shift += 7
            if byte < 0x80:
                return value
        raise ValueError("malformed protobuf message: truncated varint")

    def read_bytes(length: int) -> bytes:
        nonlocal offset
        if length > len(message) - offset:
            raise ValueError("malformed protobuf message: truncated field")
        offset += length
        return message[offset - length : offset]

    while offset < len(message):
        key = number()
        kind = key & 7
        if kind == 0:
            yield key >> 3, number()
        elif kind == 2:
            yield key >> 3, read_bytes(number())
        elif kind in (1, 5):
            yield key >> 3, read_bytes(8 if kind == 1 else 4)
        else:
            raise ValueError(f"malformed protobuf message: unsupported wire type {kind}")
