import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import { mkdirSync, readdirSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { type GroupSetting, WorkerRig } from './worker-group.ts';

/** Mounts need root of the machine or of a namespace. */
const mount = (...how: string[]) => spawnSync('/bin/sh', ['-c', 'mount "$@"', 'mount', ...how]).status === 0;
const unmount = (place: string) => spawnSync('/bin/sh', ['-c', 'umount "$0"', place]);

describe('the volume for checkpoints, as a pod has it @e2e', function () {
  this.timeout(90_000);
  let rig: WorkerRig;
  let mounted: string[];
  beforeEach(() => {
    rig = new WorkerRig();
    mounted = [];
  });
  afterEach(async () => {
    for (const place of mounted) unmount(place);
    await rig.close();
  });

  const folder = (name: string) => {
    const place = path.join(rig.directory, name);
    mkdirSync(place);
    return place;
  };
  /** Runs one worker to its end, with `place` as the volume. */
  const run = async (place: string, setting: GroupSetting = {}) => {
    const [worker] = rig.start({ worldSize: 1, steps: 10, everySteps: 5, env: { HAYATE_VOLUME: place }, ...setting });
    const { code, termination } = await worker!.ended;
    return { code, output: worker!.output, message: termination?.message ?? '' };
  };

  it('holds everything that a worker writes: all else may be read-only', async function () {
    const volume = folder('volume');
    const image = folder('image');
    if (!mount('--bind', image, image)) this.skip();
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
    // Another job on the same claim goes on from the trained weights.
    const next = await run(volume, { jobUid: 'uid-2', jobName: 'next', steps: 15, checkpoint: { resumeFrom: 'job' } });
    assert.equal(next.code, 0, next.output);
    assert.match(next.output, /resumes from the checkpoint of step 10 of job job/);
    // Without a volume the worker ends before it trains, with what to do.
    const lost = await run(image);
    assert.equal(lost.code, 2, lost.output);
    assert.match(
      lost.message,
      /^could not keep checkpoints in \S+\/image\/checkpoints\/uid-1\/1: EROFS; it is read-only: use a volume/,
    );
  });

  it('is looked at before anything is trained, when a file is in its place or it is full', async function () {
    const file = path.join(rig.directory, 'file');
    writeFileSync(file, '');
    const taken = await run(file);
    assert.equal(taken.code, 2, taken.output);
    assert.match(taken.message, /in \S+\/file\/checkpoints\/uid-1\/1: ENOTDIR; a file is in the place of a folder/);
    const small = folder('small');
    if (!mount('-t', 'tmpfs', '-o', 'size=4k', 'tmpfs', small)) this.skip();
    mounted.push(small);
    writeFileSync(path.join(small, 'much'), Buffer.alloc(4096));
    const full = await run(small);
    assert.equal(full.code, 19, full.output);
    assert.match(full.message, /the disk is full; free space there/);
    assert.doesNotMatch(full.output, /from step/);
  });
});
