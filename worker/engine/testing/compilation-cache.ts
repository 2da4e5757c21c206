import { createHash, randomUUID } from 'node:crypto';
import * as fs from 'node:fs';
import path from 'node:path';
import { cacheRoot } from '../../install/cache.ts';
import { addonFileName } from '../../install/xla/paths.ts';
import { encodeCompileOptions } from '../xla/pjrt/addon-client.ts';
import type { Executable, PjrtClient, XlaOptions } from '../xla/pjrt/client.ts';

const maxUnusedMs = 14 * 24 * 3600 * 1000;
const addon = addonFileName();
const pruned = new Set<string>();

/**
 * Makes a CPU client keep its executables in `directory`, since compiling takes most of the time of a test on XLA. The
 * key covers all that the compiler sees, so a change to the lowering, the options, the addon or the plugin compiles
 * again. Tests of compilation itself must use a plain client.
 */
export function withCompilationCache<Client extends PjrtClient>(
  client: Client,
  directory = cacheRoot(process.env, 'test-executables'),
): Client {
  if (client.platform !== 'cpu') return client;
  const [compile, compileSync] = [client.compile.bind(client), client.compileSync.bind(client)];
  const serialize = client.serialize.bind(client);
  /** The CPU plugin omits the machine code when it serializes a deserialized executable. */
  const loadedFrom = new WeakMap<Executable, Uint8Array>();

  function fileOf(text: string, options: XlaOptions): string {
    const hash = createHash('sha256').update(addon).update(client.fingerprint).update(encodeCompileOptions(options));
    return path.join(directory, hash.update(text).digest('hex'));
  }

  function load(file: string): Executable | undefined {
    if (!fs.existsSync(file)) return undefined;
    fs.utimesSync(file, new Date(), new Date());
    const bytes = fs.readFileSync(file);
    const executable = client.deserialize(bytes);
    loadedFrom.set(executable, bytes);
    return executable;
  }

  function store(file: string, executable: Executable): Executable {
    if (!pruned.has(directory)) prune(directory);
    const partial = `${file}.${randomUUID()}`;
    fs.writeFileSync(partial, serialize(executable));
    fs.renameSync(partial, file);
    return executable;
  }

  return Object.assign(client, {
    async compile(text: string, options: XlaOptions) {
      const file = fileOf(text, options);
      return load(file) ?? store(file, await compile(text, options));
    },
    compileSync(text: string, options: XlaOptions) {
      const file = fileOf(text, options);
      return load(file) ?? store(file, compileSync(text, options));
    },
    serialize: (executable: Executable) => loadedFrom.get(executable) ?? serialize(executable),
  });
}

function prune(directory: string): void {
  pruned.add(directory);
  fs.mkdirSync(directory, { recursive: true });
  for (const name of fs.readdirSync(directory)) {
    const file = path.join(directory, name);
    const usedMs = fs.statSync(file, { throwIfNoEntry: false })?.mtimeMs ?? Infinity;
    if (Date.now() - usedMs > maxUnusedMs) fs.rmSync(file, { force: true });
  }
}
