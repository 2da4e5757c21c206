import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { pathToFileURL } from 'node:url';
import { dataTf } from './data-tf.ts';

describe('tf.data.csv', () => {
  it('reads a file URL whose path contains spaces and accents', async () => {
    const directory = mkdtempSync(join(tmpdir(), 'möbel und häuser '));
    writeFileSync(join(directory, '100 % wood.csv'), 'area,price\n40,139.5\n');
    const { href } = pathToFileURL(join(directory, '100 % wood.csv'));
    assert.deepEqual(await dataTf.data.csv(href).toArray(), [{ area: 40, price: 139.5 }]);
    rmSync(directory, { recursive: true });
  });

  it('explains how to refer to a file next to the program', () => {
    for (const name of ['houses.csv', 'file://houses.csv'])
      assert.throws(() => dataTf.data.csv(name), /write new URL\('houses\.csv', import\.meta\.url\)\.href$/);
  });
});
