#!/usr/bin/env node
/**
 * Calls a method of a replicated Python class by name:
 *
 *   call.js HOST:PORT[,HOST:PORT...] METHOD [NAME=VALUE ...]
 *
 * It queries the cluster for the available methods. docs/reference/call-format.md describes the wire format.
 */
import { Client, RaftifyError } from './raftify.js';
import { decodeResult, encodeCall, formatJson, parseJson } from './values.js';

const [addrs, name, ...given] = process.argv.slice(2);
if (name === undefined) {
  console.error('use: call.js HOST:PORT[,HOST:PORT...] METHOD [NAME=VALUE ...]');
  process.exit(2);
}

// With a session, each command is applied at most once, even if the client retries it.
const client = new Client(addrs, { session: true });
try {
  const known = decodeResult(await client.query(encodeCall('raftify', 1, 'interface', [])));
  const method = known.methods.find((/** @type {{ name: string }} */ method) => method.name === name);
  if (method === undefined) {
    throw new Error(`${known.class} has no ${name}; it has ${known.methods.map((one) => one.name).join(', ')}`);
  }
  const call = encodeCall(known.class, known.version, name, values(method.parameters, given));
  const answer = method.kind === 'command' ? await client.propose(call) : await client.query(call);
  console.log(formatJson(decodeResult(answer)));
} catch (error) {
  // This includes exceptions that the Python method raised.
  console.error(error instanceof RaftifyError ? `${error.code}: ${error.message}` : error.message);
  process.exitCode = 1;
} finally {
  await client.close();
}

/**
 * Parses NAME=VALUE arguments. Values of `str` parameters are used verbatim, and all others are parsed as JSON.
 * @param {{ name: string, type: string, default?: unknown }[]} parameters
 * @param {string[]} given
 */
function values(parameters, given) {
  const texts = new Map(given.map((one) => [one.slice(0, one.indexOf('=')), one.slice(one.indexOf('=') + 1)]));
  const all = parameters.map((parameter) => {
    const text = texts.get(parameter.name);
    texts.delete(parameter.name);
    if (text === undefined && !('default' in parameter)) throw new Error(`${parameter.name}=${parameter.type} is missing`);
    if (text === undefined) return { ...parameter, value: parameter.default };
    return { ...parameter, value: parameter.type === 'str' ? text : parseJson(text) };
  });
  if (texts.size > 0) throw new Error(`${name} takes no ${[...texts.keys()].join(', ')}`);
  return all;
}
