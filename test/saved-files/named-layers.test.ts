import assert from 'node:assert/strict';
import { cpSync, mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { pathToFileURL } from 'node:url';
import { tf } from '../../worker/engine/tf.ts';
import { hayate } from './saved-jobs.ts';

// Hayate 0.8.0 wrote the checkpoint and the export in named-layers/. They have the program's digest, so never edit it.
const saved = path.join(import.meta.dirname, 'named-layers');
const root = path.resolve(import.meta.dirname, '../..');
const [uid] = readdirSync(path.join(saved, 'checkpoints')) as [string];

/** The tables of an export, as TensorFlow.js loads them by the names of their layers. */
async function tablesIn(folder: string): Promise<Record<string, number[]>> {
  const model = await tf.loadLayersModel(pathToFileURL(path.join(folder, 'model.json')).href);
  const tableOf = (name: string) => [name, [...model.getLayer(name).getWeights()[0]!.dataSync()]];
  return Object.fromEntries(['userEmbedding', 'itemEmbedding'].map(tableOf));
}

describe('Files of 0.8.0 with layers whose names end in their class', () => {
  let work: string;
  beforeEach(() => (work = mkdtempSync(path.join(tmpdir(), 'hayate-named-'))));
  afterEach(() => rmSync(work, { recursive: true, force: true }));

  it('resume with each table in its layer', async () => {
    const volume = path.join(work, '.hayate/volume/checkpoints');
    cpSync(saved, work, { recursive: true });
    cpSync(path.join(saved, 'checkpoints'), volume, { recursive: true });
    await hayate(root, work, 'run', 'tables.yaml', '--set', `checkpoint.resumeFrom=${uid}`);
    assert.deepEqual(
      await tablesIn(path.join(volume, 'models/default/tables')),
      await tablesIn(path.join(saved, 'export')),
    );
  });
});
