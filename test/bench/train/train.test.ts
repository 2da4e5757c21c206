import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import type { BenchDocument } from '../document.ts';
import type { Profile } from '../profile.ts';
import type { Compilation } from './compilation.ts';
import { run } from './train.ts';

const main = fileURLToPath(new URL('../main.ts', import.meta.url));
const small = ['--model', 'resnet50', '--image-size', '32', '--width', '0.125', '--batch', '4'];

type Measured = 'stepSeconds' | 'windowSeconds' | 'predictedPeakBytes' | 'processPeakBytes';
type Row = Readonly<Record<string, unknown>> & Record<Measured, number>;

async function bench(...args: string[]): Promise<BenchDocument<Row>> {
  const { stdout } = await promisify(execFile)(process.execPath, [main, ...args, '--json']);
  return JSON.parse(stdout.trim().split('\n').at(-1)) as BenchDocument<Row>;
}

const assertRejected = (args: string[], message: RegExp) =>
  assert.rejects(bench(...args), (error: unknown) => {
    const { code, stderr } = error as { code: number; stderr: string };
    assert.match(stderr, message);
    assert.equal(stderr.trim().split('\n').length, 1, stderr);
    return code === 2;
  });

describe('the options of bench train', () => {
  it('are rejected if they would have no effect', async () => {
    const cases: Readonly<Record<string, RegExp>> = {
      '--engine stock --recomputation 1 --memory-budget 1Gi':
        /stock does not support --memory-budget, --recomputation;/,
      '--engine stock-node --micro-batches 2 --loss-chunks 2 --pause': /--loss-chunks, --micro-batches, --pause;/,
      '--channels 2': /--channels is for the all-reduce; add --world-size 2/,
      '--engine xla --gradient-precision bfloat16': /--gradient-precision is for the all-reduce/,
      '--world-size 2 --pause': /--pause supports only one process/,
    };
    for (const [args, message] of Object.entries(cases))
      await assert.rejects(run(['--model', 'mnist', ...args.split(' ')]), { name: 'RangeError', message });
  });

  it('are rejected in one line if they are invalid', async () => {
    const cases: readonly [string[], RegExp][] = [
      [[], /--model: expected one of mnist, .*resnet50/],
      [['--model', 'lenet'], /--model lenet/],
      [['--model', 'alexnet', '--image-size', '20'], /imageSize.*57/],
      [['--model', 'mnist', '--image-size', '20'], /fixed input size/],
      [[...small, '--engine', 'abacus'], /one of wasm, xla, stock/],
      [[...small, '--engine', 'wasm', '--device', 'gpu'], /wasm computes on the CPU/],
      [[...small, '--engine', 'xla', '--precision', 'tf32'], /tf32 is for GPUs/],
      [[...small, '--engine', 'stock', '--profile'], /does not support profiling/],
      [[...small, '--engine', 'stock', '--resident-batch'], /new batch every step/],
      [[...small, '--precision', 'bfloat16'], /does not support bfloat16/],
      [[...small, '--parameters', 'width=1'], /expected a JSON object/],
    ];
    for (const [args, message] of cases) {
      await assert.rejects(run(args), (error: Error) => {
        assert.match(error.message, message);
        assert.doesNotMatch(error.message, /\n/);
        return error instanceof RangeError;
      });
    }
  });
});

describe('bench train @e2e', () => {
  for (const engine of ['wasm', 'stock']) {
    it(`times a small ResNet-50 on ${engine}, with peak memory as predicted`, async () => {
      const { bench: name, repeats, results } = await bench('train', ...small, '--steps', '3', '--engine', engine);
      const [result] = results as [Row];
      assert.deepEqual([name, repeats, results.length], ['train', 3, 1]);
      const { stepSeconds, windowSeconds, processPeakBytes, predictedPeakBytes: predicted, ...others } = result;
      const { reuse, ...rest } = others;
      assert.ok(stepSeconds > 0 && windowSeconds > 0);
      assert.ok(processPeakBytes > predicted);
      if (engine === 'stock') assert.equal(reuse, null);
      else {
        const { plannedBytes, hitBytes } = reuse as { plannedBytes: number; hitBytes: number };
        assert.ok(hitBytes > 0 && hitBytes <= plannedBytes);
      }
      assert.deepEqual(rest, {
        model: 'resnet50',
        batch: 4,
        imageSize: 32,
        worldSize: 1,
        engine,
        device: 'cpu',
        precision: 'float32',
        residentBatch: false,
        optimizer: 'momentum',
        samplesPerSecond: 4 / stepSeconds,
        exposedCommunicationSeconds: 0,
        measuredPeakBytes: predicted,
        allocatorPeakBytes: null,
        allocatorReservedBytes: null,
      });
    });
  }

  it('breaks down the step time with --profile', async () => {
    const [result] = (await bench('train', ...small, '--steps', '3', '--profile')).results as [Row];
    const { steps, stepMilliseconds, betweenCallsMilliseconds, kernels, longest } = result['profile'] as Profile;
    assert.equal(steps, 10);
    const sum = kernels.reduce((total, { milliseconds }) => total + milliseconds, 0);
    assert.ok(Math.abs(sum + betweenCallsMilliseconds - stepMilliseconds) < 1e-6);
    assert.ok(sum > 0 && betweenCallsMilliseconds > 0);
    const calls = new Map(kernels.map(({ name, callsPerStep }) => [name, callsPerStep]));
    // There are 53 convolutions, and the first needs no input gradient.
    assert.deepEqual(
      ['FusedConv2D', 'Conv2DBackpropFilter', 'Conv2DBackpropInput', 'upload', 'update by momentum'].map((name) =>
        calls.get(name),
      ),
      [53, 53, 52, 2, 161],
    );
    assert.match(longest[0]!.name, /→ \[.*\] \(layer \d+, /);
    assert.deepEqual(
      kernels,
      kernels.toSorted((a, b) => b.milliseconds - a.milliseconds),
    );
  });

  it('continues across an epoch boundary', async () => {
    const { results } = await bench('train', '--model', 'mnist', '--batch', '2900', '--warm-up', '1', '--steps', '1');
    assert.ok((results[0] as Row).stepSeconds > 0);
  });

  it('exits with status 2 and a one-line error if a step does not fit', async function () {
    this.timeout(120_000);
    await assertRejected(['train', '--model', 'vgg16', '--width', '0.125', '--batch', '512'], /GiB.*smaller --batch/);
  });
});

describe('bench train --engine xla @native', () => {
  it('takes a program file with parameters, and reuses its executables in the next run', async function () {
    this.timeout(120_000);
    const file = fileURLToPath(new URL('../programs/lstm.ts', import.meta.url));
    const parameters = JSON.stringify({ hiddenSize: 4, sequenceLength: 2, vocabularySize: 5, classes: 3 });
    const args = ['train', '--model', file, '--parameters', parameters, '--engine', 'xla', '--precision', 'bfloat16'];
    await bench(...args);
    const [result] = (await bench(...args, '--resident-batch')).results as [Row];
    const { executables, cached } = result['compilation'] as Compilation;
    assert.ok(executables > 0 && cached === executables);
    assert.equal(result['trainableParameters'], 5 * 4 + 2 * (4 + 4 + 1) * 16 + (4 + 1) * 3);
  });
});

describe('bench memory --plan-only @e2e', () => {
  it('plans a step without running it', async () => {
    const { results } = await bench('memory', '--model', 'alexnet', '--width', '0.125', '--plan-only');
    const [result] = results as [Row];
    assert.ok((result['stockPeakBytes'] as number) > (result['plannedPeakBytes'] as number));
    assert.deepEqual([result['ledgerPeakBytes'], result['predictionExact']], [null, null]);
  });
});
