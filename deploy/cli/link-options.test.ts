import assert from 'node:assert/strict';
import { parseCommand } from './command.ts';
import { scalingOf } from './link-options.ts';

function asked(values: Record<string, string>) {
  const options = Object.entries(values).map(([name, value]) => `--${name}=${value}`);
  const parsed = parseCommand(['plan', 'job.yaml', ...options]);
  if (!parsed.ok) return parsed.sentence.replace('; see hayate help plan', '');
  assert.equal(parsed.command.kind, 'plan');
  return parsed.command.kind === 'plan' ? scalingOf(parsed.command) : undefined;
}

describe('the options of plan for several workers', () => {
  it('needs no more than a number of workers', () => {
    const usual = { bitsPerSecond: 10e9, latencySeconds: 50e-6, stepSeconds: undefined };
    assert.deepEqual(asked({ world: '8' }), { worlds: [8], ...usual });
    assert.deepEqual(asked({}), undefined);
  });

  it('reads rates and times with their units', () => {
    const values = { world: '2,8,1024', bandwidth: '400Mbit/s', latency: '1.5ms', 'step-ms': '250' };
    assert.deepEqual(asked(values), {
      worlds: [2, 8, 1024],
      bitsPerSecond: 400e6,
      latencySeconds: 0.0015,
      stepSeconds: 0.25,
    });
    assert.deepEqual(asked({ world: '2', bandwidth: '25Gbps', latency: '0us' }), {
      worlds: [2],
      bitsPerSecond: 25e9,
      latencySeconds: 0,
      stepSeconds: undefined,
    });
  });

  it('says what to write instead of what it cannot read', () => {
    const range = 'is not a number from 1 to 1024, or several as in 2,8,64';
    for (const world of ['0', '1025', '2.5', 'many', '2,,8'])
      assert.equal(asked({ world }), `--world ${world} ${range}`);
    const world = '2';
    assert.equal(asked({ world, bandwidth: '10GB/s' }), '--bandwidth 10GB/s is not a rate such as 10Gbit/s');
    assert.equal(asked({ world, latency: '50' }), '--latency 50 is not a time such as 50us or 2ms');
    assert.equal(asked({ world, 'step-ms': 'fast' }), '--step-ms fast is not a number of milliseconds');
    assert.equal(
      asked({ bandwidth: '10Gbit/s' }),
      '--bandwidth is for --world N, which says how many workers to predict a step for',
    );
  });
});
