/** Parses the types in the interface of a replicated Python class, such as `list[{id: int, price: Decimal | None}]`. */

/**
 * @typedef {Member[]} Type  The members of a union. Most types have one.
 *
 * @typedef {object} Member
 * @property {string} kind  "array", "map", or the name of a scalar, such as "int"
 * @property {Type} [keys]  of a dict
 * @property {Type} [items]  of a collection whose items have the same type
 * @property {Map<string | number, Type>} [fields]  of a record or a tuple, by name or position
 * @property {{ field: string, text: string }} [tag]  tells the records of a union apart
 */

/** @type {Type} The scalars of Python's `Json`, and of a value whose type is unknown. */
export const ANY = [{ kind: 'int' }, { kind: 'float' }, { kind: 'str' }];

const STRING = /^"(?:[^"\\]|\\.)*"/;
const NUMBER = /^-?\d[\d.eE+-]*/;
const CONSTRAINTS = /^\((?:"(?:[^"\\]|\\.)*"|[^")])*\)/;
const TAG = /^((?:(?!: )[^)}])*?)=("(?:[^"\\]|\\.)*"|-?\d+)(?=[,)}])/;
const FIELD = /^(.*?)\??: /;

/** @param {string} text */
export function parseType(text) {
  return new Parser(text).union();
}

class Parser {
  #rest;

  /** @param {string} text */
  constructor(text) {
    this.#rest = text;
  }

  /** @returns {Type} */
  union() {
    const members = [];
    do members.push(this.#member());
    while (this.#take(/^ \| /));
    return members.flat();
  }

  /** @returns {Member | Type} */
  #member() {
    if (this.#take(/^\{/)) return this.#record('map');
    if (this.#take(/^\(/)) return this.#record('array');

    // The values of an enum or a Literal.
    if (this.#take(STRING)) return { kind: 'str' };
    if (this.#take(NUMBER)) return { kind: 'int' };

    const [name] = this.#expect(/^[\w.]+/);
    const parameters = [];
    if (this.#take(/^\[/)) {
      while (this.#hasNextEntry()) parameters.push(this.union());
    }
    this.#take(CONSTRAINTS);

    const [first, second] = parameters;
    if (name === 'Json') return ANY;
    if (name === 'dict') return { kind: 'map', keys: first, items: second };
    if (name === 'tuple' && second?.[0].kind !== '...') return { kind: 'array', fields: new Map(parameters.entries()) };
    return first === undefined ? { kind: name } : { kind: 'array', items: first };
  }

  /** @param {'array' | 'map'} kind @returns {Member} */
  #record(kind) {
    const fields = new Map();
    const keyOf = (/** @type {string} */ name) => (kind === 'map' ? name : fields.size);

    let tag;
    const [, field, json] = this.#take(TAG) ?? [];
    if (field !== undefined) {
      tag = { field, text: json.startsWith('"') ? JSON.parse(json) : json };
      fields.set(keyOf(field), ANY);
    }

    while (this.#hasNextEntry()) {
      const [, name] = this.#expect(FIELD);
      fields.set(keyOf(name), this.union());
    }
    return { kind, fields, tag };
  }

  /** Consumes the comma before an entry, or the bracket after the last one. */
  #hasNextEntry() {
    this.#take(/^, /);
    return !this.#take(/^[\])}]/);
  }

  /** @param {RegExp} pattern */
  #take(pattern) {
    const match = pattern.exec(this.#rest);
    if (match) this.#rest = this.#rest.slice(match[0].length);
    return match;
  }

  /** @param {RegExp} pattern */
  #expect(pattern) {
    const match = this.#take(pattern);
    if (!match) throw new Error(`cannot parse its type at "${this.#rest}"; use the types.js of the cluster's release`);
    return match;
  }
}
