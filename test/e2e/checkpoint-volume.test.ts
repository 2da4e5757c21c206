import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdirSync, readdirSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { skipTest } from '../../worker/engine/testing/skip.ts';
import { type WorkerGroupOptions, WorkerRig } from './worker-group.ts';

/** Mounting requires root, on the host or in a user namespace. */
const mount = (...how: string[]) => spawnSync('/bin/sh', ['-c', 'mount "$@"', 'mount', ...how]).status === 0;
const unmount = (directory: string) => spawnSync('/bin/sh', ['-c', 'umount "$0"', directory]);

describe('the checkpoint volume @e2e', function () {
  this.timeout(90_000);
  let rig: WorkerRig;
  let mounted: string[];
  beforeEach(() => {
    rig = new WorkerRig();
    mounted = [];
  });
  afterEach(async () => {
    for (const directory of mounted) unmount(directory);
    await rig.close();
  });

  const createDirectory = (name: string) => {
    const directory = path.join(rig.directory, name);
    mkdirSync(directory);
    return directory;
  };
  /** Runs one worker until it exits, using the given path as its volume. */
  const run = async (directory: string, setting: WorkerGroupOptions = {}) => {
    const [worker] = rig.start({
      worldSize: 1,
      steps: 10,
      everySteps: 5,
      env: { HAYATE_VOLUME: directory },
      ...setting,
    });
    const { code, termination } = await worker!.ended;
    return { code, output: worker!.output, message: termination?.message ?? '' };
  };

  it('is the only location that must be writable', async function () {
    const volume = createDirectory('volume');
    const image = createDirectory('image');
    if (!mount('--bind', image, image)) skipTest(this, 'mounting a file system needs root');
    mounted.push(image);
    assert.ok(mount('-o', 'remount,bind,ro', image));
    rig.workingDirectory = image;
    const first = await run(volume);
    assert.equal(first.code, 0, first.output);
    assert.deepEqual(readdirSync(path.join(volume, 'checkpoints', 'uid-1', '1')).sort(), [
      'result.json',
      'step-10.safetensors',
      'step-5.safetensors',
    ]);
    // Another job on the same claim resumes from the trained weights.
    const next = await run(volume, { jobUid: 'uid-2', jobName: 'next', steps: 15, checkpoint: { resumeFrom: 'job' } });
    assert.equal(next.code, 0, next.output);
    assert.match(next.output, /resuming from the checkpoint of step 10 of job job/);
    // Without a volume, the worker exits with advice before training.
    const lost = await run(image);
    assert.equal(lost.code, 2, lost.output);
    assert.match(
      lost.message,
      /^could not store checkpoints in \S+\/image\/checkpoints\/uid-1\/1: EROFS; it is read-only: use a writable volume/,
    );
  });

  it('is named as the cause if a pod without it reads data from it', async () => {
    const volume = path.join(rig.directory, 'absent');
    const { message } = await run(volume, {
      parameters: { remoteUrl: `${volume}/rows.bin` },
      checkpointDirectory: createDirectory('saved'),
    });
    assert.match(message, /ENOENT.*; only the pod of rank 0 has \S+\/absent, so mount the claim at another path/s);
  });

  it('fails before training if it is a file or is full', async function () {
    const file = path.join(rig.directory, 'file');
    writeFileSync(file, '');
    const taken = await run(file);
    assert.equal(taken.code, 2, taken.output);
    assert.match(taken.message, /in \S+\/file\/checkpoints\/uid-1\/1: ENOTDIR; a path component is not a directory/);
    const small = createDirectory('small');
    if (!mount('-t', 'tmpfs', '-o', 'size=4k', 'tmpfs', small)) skipTest(this, 'mounting a file system needs root');
    mounted.push(small);
    writeFileSync(path.join(small, 'much'), Buffer.alloc(4096));
    const full = await run(small);
    assert.equal(full.code, 19, full.output);
    assert.match(full.message, /the disk is full; free space there/);
    assert.doesNotMatch(full.output, /from step/);
  });
});
