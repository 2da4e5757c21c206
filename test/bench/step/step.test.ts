import assert from 'node:assert/strict';
import { type ChildProcess, execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { skipTest } from '../../../worker/engine/testing/skip.ts';
import { type RankProcess, startRanks } from '../ranks.ts';
import { parse } from './main.ts';
import { type MeasuredPolicy, measureSteps } from './measure.ts';
import { missingForNetwork } from './network.ts';
import { policyNames } from './policies.ts';
import { profiles } from './profiles.ts';

const bench = (...options: string[]) => ['test/bench/main.ts', 'step', ...options];

describe('bench step @e2e', function () {
  this.timeout(300_000);

  it('reports all invalid arguments', () => {
    const wrong = ['--profile', 'lenet', '--ratio', '1,x', '--policy', 'scheduled,fast', '--world-size', '1'];
    assert.throws(() => parse(wrong), /lenet[^]*--world-size 1[^]*--ratio x[^]*--policy fast/);
  });

  describe('over loopback', () => {
    let ranks: RankProcess[] = [];
    afterEach(() => Promise.all(ranks.map((rank) => rank.kill())));

    it('emulates steps that take at least their compute time and reduce all gradients', async () => {
      ranks = await startRanks({ worldSize: 3, channels: 1, script: new URL('./rank.ts', import.meta.url) });
      const layers = profiles['resnet50']!();
      const options = { layers, scale: 0.01, ratios: [1], policies: policyNames, steps: 2 };
      const { results } = await measureSteps(ranks, options);
      assert.deepEqual(
        results.map(({ policy }) => policy),
        policyNames,
      );
      for (const { seconds, computeSeconds } of results) assert.ok(seconds > 0.999 * computeSeconds);
    });
  });

  describe('in network namespaces', () => {
    before(function () {
      if (missingForNetwork().length > 0) skipTest(this, missingForNetwork().join('; '));
    });

    it('respects the link rate and prints one JSON document', () => {
      const options = [
        '--scale',
        '0.01',
        '--steps',
        '2',
        '--policy',
        'serial,scheduled',
        '--megabits',
        '200',
        '--json',
      ];
      const printed = execFileSync(process.execPath, bench(...options), { encoding: 'utf8' });
      const { settings, results } = JSON.parse(printed) as {
        settings: { serialSeconds: number };
        results: MeasuredPolicy[];
      };
      // A rank sends its gradients to three others.
      assert.ok(settings.serialSeconds > (3 * 4 * 611_008 * 8) / 200e6);
      assert.deepEqual(
        results.map(({ policy }) => policy),
        ['serial', 'scheduled'],
      );
    });

    it('leaves no process behind when it is killed', async () => {
      const child = spawn(process.execPath, bench('--scale', '0.01'), { stdio: 'ignore' });
      const isolated = await childOf(child);
      child.kill('SIGKILL');
      await once(child, 'exit');
      while (isAlive(isolated)) await new Promise((resolve) => setTimeout(resolve, 50));
    });
  });
});

/** Waits for the `unshare` child and returns its PID. All other processes die with it. */
async function childOf({ pid }: ChildProcess): Promise<number> {
  for (;;) {
    try {
      const found = execFileSync('pgrep', ['-P', String(pid), 'unshare'], { encoding: 'utf8' });
      return Number(found);
    } catch {
      await new Promise((resolve) => setTimeout(resolve, 50));
    }
  }
}

function isAlive(pid: number): boolean {
  try {
    process.kill(pid, 0);
    return true;
  } catch {
    return false;
  }
}
