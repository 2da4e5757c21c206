import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { startMps } from './mps.ts';

describe('startMps', () => {
  let bin: string;
  beforeEach(() => {
    bin = mkdtempSync(path.join(tmpdir(), 'hayate-bin-'));
  });
  afterEach(() => rmSync(bin, { recursive: true }));
  /** Installs a fake nvidia-cuda-mps-control that logs its arguments and input. */
  const withControl = (status: number) => {
    const script = `#!/bin/sh
echo "$* $(cat) $CUDA_MPS_PIPE_DIRECTORY \${CUDA_VISIBLE_DEVICES-all}" >> ${bin}/calls\nexit ${status}\n`;
    writeFileSync(path.join(bin, 'nvidia-cuda-mps-control'), script, { mode: 0o755 });
    return { PATH: `${bin}:/usr/bin:/bin`, CUDA_VISIBLE_DEVICES: '1' };
  };

  it('starts the daemon for all GPUs and stops it', async () => {
    const mps = await startMps(withControl(0));
    assert.ok(mps !== undefined);
    const directory = mps.environment['CUDA_MPS_PIPE_DIRECTORY'] as string;
    assert.ok(existsSync(directory));
    await mps.stop();
    assert.equal(existsSync(directory), false);
    assert.equal(readFileSync(path.join(bin, 'calls'), 'utf8'), `-d  ${directory} all\n quit ${directory} all\n`);
  });

  it('reuses a running daemon without stopping it', async () => {
    const mps = await startMps({ ...withControl(1), CUDA_MPS_PIPE_DIRECTORY: '/theirs' });
    assert.deepEqual(mps?.environment, {});
    await mps?.stop();
    assert.equal(existsSync(path.join(bin, 'calls')), false);
  });

  it('returns undefined if MPS is missing or fails to start', async () => {
    assert.equal(await startMps({ PATH: bin }), undefined);
    assert.equal(await startMps(withControl(1)), undefined);
  });
});
