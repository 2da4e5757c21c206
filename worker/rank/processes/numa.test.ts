import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { loaderLimits } from '../../data/loader/sizing.ts';
import { bindToNumaNode } from './numa.ts';

describe('bindToNumaNode', () => {
  let root: string;
  before(() => void (root = mkdtempSync(path.join(tmpdir(), 'hayate-numa-'))));
  after(() => rmSync(root, { recursive: true }));

  it('binds a rank to the allowed CPUs beside its GPU, unless it would lose part of its share', () => {
    const bind = (allowed: string, cores: number, processesPerWorker: number, busId = '00000000:9B:00.0\n') => {
      const files = {
        'sys/devices/system/node/has_cpu': '0-1\n',
        'sys/bus/pci/devices/0000:9b:00.0/local_cpulist': '4-7,12-15\n',
        'proc/self/status': `Cpus_allowed:\tffff\nCpus_allowed_list:\t${allowed}\n`,
      };
      for (const [name, text] of Object.entries(files)) {
        mkdirSync(path.dirname(path.join(root, name)), { recursive: true });
        writeFileSync(path.join(root, name), text);
      }
      const env = { CUDA_VISIBLE_DEVICES: 'GPU-5', HAYATE_CONFIG: JSON.stringify({ processesPerWorker }) };
      const [commands, warnings]: [string[], string[]] = [[], []];
      const run = (command: string, args: string[]) => (commands.push([command, ...args].join(' ')), busId);
      bindToNumaNode(
        env,
        { info: () => {}, warn: (text: unknown) => warnings.push(String(text)) },
        { root, pid: 41, cores, run },
      );
      assert.match(commands[0]!, /^nvidia-smi .* --id=GPU-5$/);
      return { taskset: commands[1], warnings: warnings.length, loaderCores: loaderLimits(env, 8).cores };
    };
    const taskset = 'taskset --all-tasks --cpu-list --pid 4,5,6,7,12,13,14,15 41';
    assert.deepEqual(bind('0-15', 16, 4), { taskset, warnings: 0, loaderCores: 4 });
    assert.equal(bind('0-15', 6, 1).taskset, taskset);
    assert.equal(bind('0-15', 16, 1).taskset, undefined);
    assert.equal(bind('0-4,8-10', 8, 4).taskset, undefined);
    assert.equal(bind('0-15', 16, 4, 'No devices were found').warnings, 1);
  });
});
