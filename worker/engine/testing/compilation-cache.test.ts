import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readdirSync, rmSync, utimesSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import type { Executable, PjrtClient } from '../xla/pjrt/client.ts';
import { openPjrtClient } from '../xla/pjrt/open.ts';
import { withCompilationCache } from './compilation-cache.ts';

const moduleOf = (op: string) => `func.func @main(%x: tensor<1xf32>) -> tensor<1xf32> {
  %y = stablehlo.${op} %x, %x : tensor<1xf32>
  return %y : tensor<1xf32>
}`;

describe('the compilation cache of tests @native', () => {
  let directory: string;
  let client: PjrtClient;
  let compilations: number;
  beforeEach(() => {
    [directory, compilations] = [mkdtempSync(path.join(tmpdir(), 'hayate-cache-')), 0];
    const plain = openPjrtClient('cpu', process.env);
    const compileSync = plain.compileSync.bind(plain);
    plain.compileSync = (...args) => {
      compilations += 1;
      return compileSync(...args);
    };
    client = withCompilationCache(plain, directory);
  });
  afterEach(() => {
    client.dispose();
    rmSync(directory, { recursive: true });
  });

  function applyToThree(executable: Executable): number {
    const data = Float32Array.of(3);
    const [output] = client.execute(executable, [client.upload(data, { type: 'f32', shape: [1] })]);
    client.wait(client.download(output!, data));
    return data[0]!;
  }

  it('compiles again only if the module or the options differ', () => {
    const run = (op: string, options = {}) => [applyToThree(client.compileSync(moduleOf(op), options)), compilations];
    assert.deepEqual(run('add'), [6, 1]);
    assert.deepEqual(run('add'), [6, 1]);
    assert.deepEqual(run('multiply'), [9, 2]);
    assert.deepEqual(run('add', { xla_backend_optimization_level: 0 }), [6, 3]);
  });

  it('serializes a cached executable with its machine code', async () => {
    await client.compile(moduleOf('add'), {});
    const cached = await client.compile(moduleOf('add'), {});
    assert.equal(applyToThree(client.deserialize(client.serialize(cached))), 6);
  });

  it('removes entries that are no longer used', () => {
    const old = path.join(directory, 'old');
    writeFileSync(old, '');
    utimesSync(old, 0, 0);
    client.compileSync(moduleOf('add'), {});
    assert.deepEqual([existsSync(old), readdirSync(directory).length], [false, 1]);
  });
});
