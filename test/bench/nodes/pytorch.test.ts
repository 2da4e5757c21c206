import assert from 'node:assert/strict';
import type { Settings } from './measure.ts';
import { PyTorchGroup } from './pytorch.ts';

describe("PyTorch's ranks in a benchmark @linux", () => {
  it('all end if one of them dies, although the others wait in a collective', async () => {
    const training = { device: 'cpu', precision: 'float32', batchSize: 1, rawParameters: {} };
    const settings = { model: 'gpt2', training, steps: 1, accumulation: 1, clip: 0, python: 'python' } as Settings;
    const node = { host: '127.0.0.1', enter: ['sh', '-c', 'read line; [ $RANK = 1 ] && exit 1; exec sleep 100000'] };
    await using group = new PyTorchGroup(settings, [node], 2, process.env);
    const measuring = group.measure({ strategy: 'DDP', precision: 'float32', gradients: 'float32', nodes: 1 });
    await assert.rejects(measuring, /a rank of data_parallel.py exited/);
  });
});
