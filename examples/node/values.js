/**
 * Converts between JSON text and the MessagePack values of a replicated Python class, without rounding integers or
 * decimals. JSON.parse and JSON.stringify alone would pass every number through a 64-bit float.
 */
import { decode, decodeTimestampToTimeSpec, encode, EXT_TIMESTAMP, ExtData, ExtensionCodec } from '@msgpack/msgpack';
import { ANY, parseType } from './types.js';

/** @typedef {import('./types.js').Type} Type */

// Timestamps stay encoded, because a Date has no microseconds.
const extensionCodec = new ExtensionCodec();
extensionCodec.register({ type: EXT_TIMESTAMP, encode: () => null, decode: (data, type) => new ExtData(type, data) });

/** The first bytes of MessagePack's containers: with up to 15 items, and with a 32-bit count. */
const ARRAY = { short: 0x90, long: 0xdd };
const MAP = { short: 0x80, long: 0xdf };

const INTEGER = /^-?\d+$/;

/** Both parsers build objects. With this prefix, every key is an ordinary one, until `withoutPrefixes` removes it. */
const KEY_PREFIX = '$';

/** The original order of each parsed object's keys. An object itself moves keys such as "7" to the front. */
const keyOrders = new WeakMap();

/** Decodes the keys that are strings. It wraps them, because the library rejects the string "__proto__". */
const keyDecoder = {
  canBeCached: () => true,
  decode: (bytes, start, length) => new String(Buffer.from(bytes.subarray(start, start + length)).toString()),
};

/** A number as it was written. Only its Python type tells how to encode it. */
class Numeral {
  /** @param {string} text */
  constructor(text) {
    this.text = text;
  }
}

/** Parses an argument for `encodeCall`. @param {string} json */
export function parseJson(json) {
  JSON.parse(json); // reports syntax errors in the original text

  /** @type {Numeral[]} */
  const numerals = [];
  const withIndexes = json.replace(/"(?:[^"\\]|\\.)*"(\s*:)?|-?\d[\d.eE+-]*/g, (token, colon) => {
    if (colon !== undefined) return `"${KEY_PREFIX}${token.slice(1)}`;
    if (token.startsWith('"')) return token;
    numerals.push(new Numeral(token));
    return String(numerals.length - 1);
  });
  return withoutPrefixes(JSON.parse(withIndexes, (_, value) => (typeof value === 'number' ? numerals[value] : value)));
}

/** Decodes a result. Integers beyond 32 bits become BigInts. @param {Uint8Array} bytes @returns {any} */
export function decodeResult(bytes) {
  const mapKeyConverter = (/** @type {unknown} */ key) => KEY_PREFIX + keyText(key);
  return withoutPrefixes(decode(bytes, { useBigInt64: true, extensionCodec, keyDecoder, mapKeyConverter }));
}

/** Removes the prefix from all keys, and records their order. @param {any} value @returns {any} */
function withoutPrefixes(value) {
  if (Array.isArray(value)) return value.map(withoutPrefixes);
  if (!isPlainObject(value)) return value;

  const entries = Object.entries(value).map(([key, item]) => [key.slice(KEY_PREFIX.length), withoutPrefixes(item)]);
  const keys = entries.map(([key]) => key);
  const object = Object.fromEntries(entries);
  keyOrders.set(object, keys);
  return object;
}

/** Returns an object's entries in their original order, followed by any that were added. @param {any} object */
function orderedEntries(object) {
  const original = (keyOrders.get(object) ?? []).filter((key) => Object.hasOwn(object, key));
  return [...new Set([...original, ...Object.keys(object)])].map((key) => [key, object[key]]);
}

/** Formats a decoded result. @param {any} value @returns {string} */
export function formatJson(value) {
  if (typeof value === 'bigint') return String(value);
  if (typeof value === 'number' && !Number.isFinite(value)) return `"${value}"`;
  if (Object.is(value, -0)) return '-0.0';
  if (value instanceof ExtData) return JSON.stringify(isoTime(value));
  if (Array.isArray(value)) return `[${value.map(formatJson).join(',')}]`;
  if (!isPlainObject(value)) return JSON.stringify(value);

  const entries = orderedEntries(value).map(([key, item]) => `${JSON.stringify(key)}:${formatJson(item)}`);
  return `{${entries.join(',')}}`;
}

/**
 * @param {string} className
 * @param {number} version
 * @param {string} method
 * @param {{ name: string, type: string, value: unknown }[]} args
 */
export function encodeCall(className, version, method, args) {
  const entries = args.map(({ name, type, value }) => {
    try {
      return [encode(name), encodeValue(value, parseType(type))];
    } catch (cause) {
      throw new Error(`${name}: ${cause.message}`, { cause });
    }
  });
  return container(ARRAY, [encode(className), encode(version), encode(method), container(MAP, entries)]);
}

/** The cluster rejects a value that does not match its type. @param {any} value @param {Type} type @returns {Uint8Array} */
function encodeValue(value, type) {
  if (value instanceof Numeral) return encodeNumeral(value.text, type);
  if (Array.isArray(value)) return encodeArray(value, type);
  if (isPlainObject(value)) return encodeMap(value, type);
  return encode(value, { useBigInt64: true });
}

/** @param {unknown[]} items @param {Type} type */
function encodeArray(items, type) {
  const member = type.find(({ kind, tag }) => kind === 'array' && matchesTag(items[0], tag));
  const encoded = items.map((item, i) => encodeValue(item, member?.fields?.get(i) ?? member?.items ?? ANY));
  return container(ARRAY, encoded);
}

/** @param {Record<string, unknown>} object @param {Type} type */
function encodeMap(object, type) {
  const member = type.find(({ kind, tag }) => kind === 'map' && matchesTag(tag && object[tag.field], tag));
  const keys = member?.keys ?? ANY;
  const hasIntegerKeys = allows(keys, 'int') && !allows(keys, 'str');

  const entries = orderedEntries(object).map(([key, item]) => [
    hasIntegerKeys && INTEGER.test(key) ? encodeNumeral(key, keys) : encode(key),
    encodeValue(item, member?.fields?.get(key) ?? member?.items ?? ANY),
  ]);
  return container(MAP, entries);
}

/** @param {string} text @param {Type} type */
function encodeNumeral(text, type) {
  const allowsFractions = allows(type, 'float') || allows(type, 'Decimal');
  const isInt = allows(type, 'int') && (INTEGER.test(text) || !allowsFractions);
  const integer = isInt ? int64(text) : null;
  if (integer !== null) {
    return Number.isSafeInteger(Number(integer)) ? encode(Number(integer)) : encode(integer, { useBigInt64: true });
  }

  if (!(allows(type, 'float') && isExactFloat(text))) {
    if (allows(type, 'Decimal')) return encode(text);
    if (isInt) throw new Error(`${text} is not an integer from -2^63 to 2^64 - 1; pass one, or declare a Decimal`);
  }
  return encode(Number(text), { forceIntegerToFloat: true });
}

/** Whether a float keeps all digits of this number. @param {string} text */
function isExactFloat(text) {
  const float = Number(text);
  if (!Number.isFinite(float)) return false;
  return INTEGER.test(text) ? BigInt(float) === BigInt(text) : String(float) === text;
}

/** Returns the value of "30", "30.0" or "3e1", or null unless it is a 64-bit integer. @param {string} text */
function int64(text) {
  const [mantissa, exponent = '0'] = text.split(/e/i);
  const [whole, fraction = ''] = mantissa.split('.');
  const shift = Number(exponent) - fraction.length;
  const digits = BigInt(whole + fraction);
  if (digits === 0n) return 0n;
  if (shift > 20 || -shift > text.length) return null; // do not compute a huge power

  const scale = 10n ** BigInt(Math.abs(shift));
  if (shift < 0 && digits % scale !== 0n) return null;
  const value = shift < 0 ? digits / scale : digits * scale;
  return -(2n ** 63n) <= value && value < 2n ** 64n ? value : null;
}

/** Joins encoded items, or pairs of them. @param {typeof ARRAY} kind @param {(Uint8Array | Uint8Array[])[]} items */
function container(kind, items) {
  if (items.length < 16) return Buffer.concat([Buffer.of(kind.short + items.length), ...items.flat()]);

  const head = Buffer.of(kind.long, 0, 0, 0, 0);
  head.writeUInt32BE(items.length, 1);
  return Buffer.concat([head, ...items.flat()]);
}

/** @param {ExtData} timestamp */
function isoTime({ data }) {
  const { sec, nsec } = decodeTimestampToTimeSpec(data);
  const fraction = String(nsec).padStart(9, '0').replace(/(000){1,2}$/, '');
  return new Date(sec * 1000).toISOString().replace('000Z', `${fraction}Z`);
}

/** @param {unknown} key */
function keyText(key) {
  if (key instanceof String || typeof key === 'number') return String(key);
  return key instanceof ExtData ? isoTime(key) : formatJson(withoutPrefixes(key));
}

/** @param {Type} type @param {string} kind */
function allows(type, kind) {
  return type.some((member) => member.kind === kind);
}

/** @param {unknown} value @param {{ text: string }} [tag] */
function matchesTag(value, tag) {
  return tag === undefined || tag.text === (value instanceof Numeral ? value.text : String(value));
}

/** @param {unknown} value */
function isPlainObject(value) {
  return value !== null && Object.getPrototypeOf(value) === Object.prototype;
}
