import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';

/** A fake PyTorch with one GPU. It prints the launch settings instead of spawning ranks. */
const torch = `
import os, sys
from unittest.mock import MagicMock
torch = MagicMock()
torch.nn.Module = object
torch.cuda.device_count.return_value = 1
variables = ["NCCL_MULTI_RANK_GPU_ENABLE", "NCCL_MAX_CTAS", "LD_PRELOAD"]
torch.multiprocessing.spawn = lambda run, args, nprocs: print(nprocs, *[os.environ.get(name) for name in variables])
sys.modules["torch"] = torch
for name in ["distributed", "nn", "nn.parallel", "utils", "utils.checkpoint"]:
    sys.modules["torch." + name] = eval("torch." + name)
`;

describe('pytorch/ddp.py @e2e', () => {
  let directory: string;
  before(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-torch-'));
    writeFileSync(path.join(directory, 'torch.py'), torch);
  });
  after(() => rmSync(directory, { recursive: true }));
  const run = (...args: string[]) => {
    const options = ['--model', 'resnet50', '--batch', '64', ...args];
    const { LD_PRELOAD: _, NCCL_MAX_CTAS: __, ...env } = process.env;
    return spawnSync('python3', ['-B', path.join(import.meta.dirname, 'ddp.py'), ...options], {
      encoding: 'utf8',
      env: { ...env, PYTHONPATH: directory },
    });
  };

  it('lets ranks share a GPU using the given NCCL library', () => {
    const { stdout, stderr } = run('--world-size', '3', '--share-gpu', '--nccl', '/cuda/libnccl.so.2');
    assert.match(stdout, /^3 1 8 \/cuda\/libnccl\.so\.2$/m, stderr);
  });

  it('rejects more ranks than GPUs, and a world size of 1', () => {
    assert.match(
      run('--world-size', '2').stderr,
      /--world-size 2 needs one GPU per rank, but found 1; add --share-gpu$/m,
    );
    assert.match(run('--world-size', '1', '--share-gpu').stderr, /--world-size must be at least 2$/m);
  });
});
