import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempDisposableSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { digestTensors } from '../../worker/checkpoint/digest.ts';
import { encodeCheckpoint } from '../../worker/checkpoint/format.ts';
import { loadCheckpointPart } from '../../worker/checkpoint/read.ts';
import { allocateState } from '../../worker/checkpoint/state-buffer.ts';
import { writeCheckpoint } from '../../worker/checkpoint/write.ts';
import { initializeState } from '../../worker/compile/initial-state.ts';
import { openEngine } from '../../worker/engine/open.ts';
import { defaultStorage as storage } from '../../worker/io/storage/open-storage.ts';
import { writeModel } from '../../worker/models/export/write-model.ts';
import { readModel } from '../../worker/models/files/read-model.ts';
import { readWeights } from '../../worker/models/files/read-weights.ts';
import { readTensor } from '../../worker/models/files/source-tensor.ts';
import { download } from '../../worker/step/weights.ts';

describe('a tensor above 4 GiB @long', function () {
  this.timeout(900_000);

  it('is initialized, hashed, checkpointed, restored, exported, imported and copied through XLA', async () => {
    using folder = mkdtempDisposableSync(`${tmpdir()}/hayate-large-tensor-`);
    const initializers = {
      tensors: [
        { name: 'table', shape: [300_000, 3584], initialization: { mean: 2, scale: 1, key: [1, 2] as const } },
        { name: 'bias', shape: [2], initialization: 7 },
      ],
    };
    const state = allocateState(initializers);
    const { data, shape } = state.tensors[0]!;
    await initializeState(initializers, state);
    assert.ok(data.byteLength > 2 ** 32 && data.at(-1) !== 0);
    assert.deepEqual([...state.tensors[1]!.data], [7, 7]);
    const digests = await digestTensors(state.tensors);
    const restores = async (load: () => unknown) => {
      data.fill(0);
      await load();
      assert.deepEqual(await digestTensors(state.tensors), digests);
    };

    const model = { topology: {}, weights: [{ name: 'table', layersName: 'table' }] };
    const location = { directory: folder.path, jobUid: 'job', attempt: 1, keep: 1, storage };
    const file = await writeCheckpoint(0, encodeCheckpoint('job', state, digests, { model }), location);
    await restores(() => loadCheckpointPart(file, 'tensors', state, storage));

    await writeModel(folder.path, (await readModel(file, storage)).model, ['safetensors'], storage);
    const command = `tail -c ${data.byteLength} model.safetensors | split -b 8M --filter 'openssl sha256 -r | head -c 64'`;
    assert.equal(execFileSync('sh', ['-c', command], { cwd: folder.path }).toString(), digests[0]);
    await restores(async () => readTensor((await readWeights('model.safetensors', folder.path))[0]!, data));

    const engine = await openEngine('xla');
    const handle = engine.upload(data, shape, 'float32');
    await restores(() => download(engine, [{ ...state.tensors[0]!, handle }]));
    engine.free(handle);
    engine.dispose();
  });
});
