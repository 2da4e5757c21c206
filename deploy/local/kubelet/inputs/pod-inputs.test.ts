import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { readProgram, writeProgram } from './pod-inputs.ts';

const values = { 'main.ts': 'main', 'lib_model.ts': 'model' };
type ConfigMapVolume = { name: string; items?: { key: string; path: string }[] };
const podWith = (configMap: ConfigMapVolume, name = 'hayate-program') => ({
  spec: { containers: [], volumes: [{ name, configMap }] },
});
const found = async (configMap: ConfigMapVolume, there: Record<string, string> | undefined = values) => {
  const read = await readProgram(podWith(configMap), async () => there);
  return read.ok ? Object.fromEntries(read.files ?? []) : read.message;
};

describe('the files of a program in a ConfigMap', () => {
  it('are all keys, or those that items name, each at its path', async () => {
    assert.deepEqual(await found({ name: 'p' }), values);
    const items = [{ key: 'lib_model.ts', path: 'lib/model.ts' }];
    assert.deepEqual(await found({ name: 'p', items }), { 'lib/model.ts': 'model' });
  });

  it('are waited for, with the reason that a kubelet gives', async () => {
    const absent = await readProgram(podWith({ name: 'p' }), async () => undefined);
    assert.deepEqual(absent, { ok: false, message: 'configmap "p" not found' });
    const items = [{ key: 'constructor', path: 'a.ts' }];
    assert.equal(await found({ name: 'p', items }), 'configmap references non-existent config key: constructor');
  });

  it('are absent if no volume has the expected name', async () => {
    const read = await readProgram(podWith({ name: 'p' }, 'data'), async () => values);
    assert.deepEqual(read, { ok: true, files: undefined });
  });

  it('replace what was there, and never leave their folder', () => {
    const root = mkdtempSync(join(tmpdir(), 'hayate-files-'));
    const folder = join(root, 'program');
    try {
      writeProgram(folder, new Map([['old.ts', '']]));
      writeProgram(
        folder,
        new Map([
          ['lib/model.ts', 'model'],
          ['../escaped.ts', ''],
        ]),
      );
      assert.deepEqual(readdirSync(folder), ['lib']);
      assert.equal(readFileSync(join(folder, 'lib/model.ts'), 'utf8'), 'model');
      assert.equal(existsSync(join(root, 'escaped.ts')), false);
    } finally {
      rmSync(root, { recursive: true });
    }
  });
});
