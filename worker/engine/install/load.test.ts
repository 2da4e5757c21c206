import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { env } from 'node:process';
import { skipTest } from '../testing/skip.ts';
import { cachePaths } from './cache.ts';
import { runCommand } from './command.ts';
import { installProblem } from './installed.ts';
import { loadAddon } from './load.ts';
import { cpuRelease } from './release.ts';

/** Source of an addon with an obsolete Node ABI version. */
const ofAnotherAbi = `
struct node_module {
  int version; unsigned flags; void* handle; const char* file; void* start; void* context_start; const char* name;
  void* data; void* next;
};
extern "C" void node_module_register(void*);
static node_module module = {1, 0, nullptr, "old.cc", nullptr, nullptr, "old", nullptr, nullptr};
__attribute__((constructor)) static void Register() { node_module_register(&module); }
`;

describe('loading the addon @native', () => {
  let root: string;
  before(() => {
    root = mkdtempSync(path.join(tmpdir(), 'hayate-load-'));
  });
  after(() => rmSync(root, { recursive: true }));

  /** Creates a cache with all directories but no addon. */
  const freshCache = (name: string) => {
    const cache = { XDG_CACHE_HOME: path.join(root, name) };
    const paths = cachePaths(cache, cpuRelease);
    for (const directory of [paths.library, paths.addonDirectory]) mkdirSync(directory, { recursive: true });
    return { cache, paths };
  };
  const isEngineMissing = (pattern: RegExp) => (error: unknown) => {
    const { name, code, message } = error as { name: string; code: string; message: string };
    assert.deepEqual([name, code], ['EngineError', 'engineMissing']);
    assert.match(message, pattern);
    return true;
  };

  it('rejects an addon for another Node ABI and names the file to remove', async function () {
    const { cache, paths } = freshCache('abi');
    const source = path.join(root, 'old.cc');
    writeFileSync(source, ofAnotherAbi);
    try {
      await runCommand('g++', ['-shared', '-fPIC', source, '-o', paths.addon]);
    } catch (error) {
      skipTest(this, (error as Error).message);
    }
    const advice = /NODE_MODULE_VERSION 1\.[\s\S]*; remove .*hayate\.node and run npx hayate native cpu$/;
    assert.throws(() => loadAddon(cpuRelease, cache), isEngineMissing(advice));
  });

  it('rejects a file that is not a shared library', () => {
    const { cache, paths } = freshCache('text');
    writeFileSync(paths.addon, 'half a downl');
    assert.throws(
      () => loadAddon(cpuRelease, cache),
      isEngineMissing(/cannot be loaded \(.*\); remove .*hayate\.node and run/),
    );
  });

  it('rejects the wrong TensorFlow version and reports the installed one', function () {
    const problem = installProblem(env);
    if (problem !== undefined) skipTest(this, problem);
    const pattern =
      /^the installed TensorFlow is 2\.21\.0, expected 2\.20\.0; remove .* and run npx hayate native cpu$/;
    assert.throws(() => loadAddon({ ...cpuRelease, version: '2.20.0' }, env), isEngineMissing(pattern));
  });
});
