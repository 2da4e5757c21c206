import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { exitCodes, permanentClasses } from '@hayate/crds/exit-codes.ts';
import { buildTraining } from '../compile/build.ts';
import { openEngine } from '../engine/open.ts';
import { engineErrorOf } from '../engine/xla/pjrt/errors.ts';
import { AllReduceError } from '../errors/all-reduce-error.ts';
import { EngineError, type EngineErrorCode, outOfMemory } from '../errors/engine-error.ts';
import { asProgramError } from '../errors/program-error.ts';
import type { ComputeFailure } from '../errors/termination.ts';
import { failureOf, withDoctorHint } from './classify.ts';
import { loadProgram } from './load.ts';

describe('failureOf', () => {
  let directory: string;
  before(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-failure-'));
  });
  after(() => rmSync(directory, { recursive: true }));

  const lines = [
    `export default {`,
    `  model: (tf) => tf.sequential({ layers: [tf.layers.dense({ inputShape: [2], units: 1 })] }),`,
    `  loss: 'meanSquaredError',`,
    `  optimizer: () => ({ kind: 'sgd', learningRate: 0.1 }),`,
    `  data: () => [],`,
    `};`,
  ];
  /** Builds the program with line `at` replaced by `line`, and returns the failure. */
  const building = async (name: string, at: number, line: string): Promise<ComputeFailure> => {
    const module = path.join(directory, `${name}.mjs`);
    writeFileSync(module, lines.with(at - 1, line).join('\n'));
    const program = await loadProgram({ module }, directory);
    const request = { program, parameters: {}, batchSize: 2, seed: 1, recycling: true };
    const error = await buildTraining({ ...request, engine: await openEngine('wasm') }).then(
      () => assert.fail('the build should have failed'),
      (thrown: unknown) => thrown,
    );
    return failureOf(error, undefined);
  };

  it('names the line of the program that threw', async () => {
    const inModel = await building(
      'model',
      2,
      `  model: () => { throw new RangeError('seven layers are too many'); },`,
    );
    assert.equal(inModel.class, 'program');
    assert.match(inModel.message, /seven layers are too many.*model\.mjs:2:\d+/);
    const inOptimizer = await building('optimizer', 4, `  optimizer: () => { throw new Error('no idea'); },`);
    assert.match(
      inOptimizer.message,
      /optimizer of the training program threw Error: no idea \(at .*optimizer\.mjs:4:\d+\)/,
    );
  });

  it('names the line of a program that fails to load, without Node internals', async () => {
    const loading = async (name: string, text: string): Promise<string> => {
      writeFileSync(path.join(directory, name), text);
      const error = await loadProgram({ module: name }, directory).catch((thrown: unknown) => thrown);
      return failureOf(error, undefined).message;
    };
    assert.match(await loading('misspelt.ts', `export const one = 1;\nconst two = ;`), /\(at \/.*misspelt\.ts:2\)$/);
    assert.match(await loading('absent.ts', `import 'no-such-package';`), /\(at \/.*absent\.ts:1\)$/);
  });

  it('names the op that reads data while the model is captured', async () => {
    const failure = await building(
      'reads',
      3,
      `  loss: (tf, y, prediction) => prediction.sub(y).square().mean().add(prediction.dataSync()[0]),`,
    );
    assert.equal(failure.class, 'program');
    assert.equal(failure.reason, 'DataDependent');
    assert.match(failure.message, /\(at .*reads\.mjs:3:\d+\)$/);
  });

  it('names the op of a loss or a layer that has no gradient, and one that fails', async () => {
    const cropped = 'tf.image.cropAndResize(p.reshape([1, 2, 1, 1]), [[0, 0, 1, 1]], [0], [1, 1])';
    const noGradient = await building(
      'gradient',
      3,
      `  loss: (tf, y, p) => tf.mean(tf.sub(y, ${cropped}.reshape([1]))),`,
    );
    assert.match(noGradient.message, /^CropAndResize .* has no gradient; .*\(at .*gradient\.mjs:3:\d+\)$/);
    const layer = `class Own extends tf.layers.Layer { static className = 'Own'; call([x]) { return tf.matMul(x, x); } }`;
    const layers = 'tf.layers.dense({ inputShape: [2], units: 3 }), new Own()';
    const wrong = await building(
      'own',
      2,
      `  model: (tf) => { ${layer} return tf.sequential({ layers: [${layers}] }); },`,
    );
    assert.match(wrong.message, /^the layer own_Own\d+: .*matMul.*\(at .*own\.mjs:2:\d+\)$/s);
  });

  it('reports that alternating training of several networks is unsupported', async () => {
    const model = 'tf.sequential({ layers: [tf.layers.dense({ inputShape: [2], units: 1 })] })';
    const several = await building(
      'several',
      2,
      `  model: (tf) => ({ generator: ${model}, discriminator: ${model} }),`,
    );
    assert.match(several.message, /training networks alternately, as in a GAN, is not supported yet: return one model/);
    const optimizers = await building(
      'optimizers',
      4,
      `  optimizer: () => [1, 2].map(() => ({ kind: 'sgd', learningRate: 1 })),`,
    );
    assert.match(
      optimizers.message,
      /one for all weights; training several networks alternately .* is not supported yet/,
    );
  });

  it('lists all errors in the optimizer options', async () => {
    const failure = await building('settings', 4, `  optimizer: () => ({ kind: 'momentum', learningRate: NaN }),`);
    assert.equal(failure.class, 'program');
    assert.match(failure.message, /learningRate must be a number of at least 0, not NaN; momentum must be/);
    assert.match((await building('kind', 4, `  optimizer: () => 'adam',`)).message, /sgd \| momentum \| rmsprop/);
  });

  it('describes any thrown value', () => {
    const hostileProxy = new Proxy({}, { get: () => assert.fail('a property was accessed') });
    for (const [thrown, words] of [
      [null, /data of the training program threw null/],
      [undefined, /threw undefined/],
      ['no more data', /threw 'no more data'/],
      [Symbol('end'), /threw Symbol\(end\)/],
      [Object.create(null), /threw \[Object: null prototype\]/],
      [hostileProxy, /threw /],
      [new RangeError('x'.repeat(1e6)), /threw RangeError: x{3000}/],
    ] as const) {
      const failure = failureOf(asProgramError('data', thrown), 3);
      assert.deepEqual([failure.class, failure.step], ['dataFailed', 3]);
      assert.match(failure.message, words);
      assert.ok(failure.message.length < 5000);
    }
  });

  it('preserves the class of all-reduce and engine errors', () => {
    const lost = failureOf(new AllReduceError('peerLost', 'rank 2 is gone', { blamedRank: 2 }), 7);
    assert.deepEqual([lost.class, lost.reason, lost.blamedRank, lost.step], ['peerLost', 'PeerLost', 2, 7]);
    assert.equal(failureOf(new AllReduceError('allReduceTimeout', 'late'), 7).class, 'allReduceTimeout');
    assert.equal(failureOf(new AllReduceError('corruptFrame', 'flipped'), 7).class, 'peerLost');
    assert.equal(failureOf(new RangeError('Array buffer allocation failed'), 7).class, 'outOfMemory');
  });

  it('suggests memory.budget if an allocation fails', () => {
    for (const error of [outOfMemory('Conv2D', undefined), new RangeError('Array buffer allocation failed')])
      assert.match(failureOf(error, 7).message, /memory\.budget/);
  });

  it('maps every engine error code to a class, reason and message', () => {
    const cases: Readonly<Record<EngineErrorCode, readonly [ComputeFailure['class'], string, number]>> = {
      engineMissing: ['engineMissing', 'EngineMissing', 15],
      outOfMemory: ['outOfMemory', 'OutOfMemory', 12],
      kernelMissing: ['program', 'KernelMissing', 3],
      kernelFailed: ['program', 'KernelFailed', 3],
    };
    for (const [code, [kind, reason, exit]] of Object.entries(cases)) {
      const failure = failureOf(new EngineError(code as EngineErrorCode, `the message of ${code}`), 7);
      assert.deepEqual([failure.class, failure.reason, failure.step], [kind, reason, 7]);
      assert.equal(failure.message, `the message of ${code}`);
      assert.equal(exitCodes[failure.class], exit);
    }
  });

  it('distinguishes a retryable device failure from a permanent kernel failure', () => {
    const addonError = (code: string) => Object.assign(new Error('stream: unspecified launch failure'), { code });
    const failed = (code: string) => engineErrorOf('MatMul', addonError(code));
    const lost = failureOf(failed('INTERNAL'), 7);
    assert.deepEqual([lost.class, lost.reason, exitCodes[lost.class]], ['deviceFailed', 'KernelFailed', 18]);
    assert.match(lost.message, /MatMul failed: stream: unspecified launch failure/);
    assert.ok(!permanentClasses.has(lost.class));
    assert.equal(failureOf(failed('INVALID_ARGUMENT'), 7).class, 'program');
    assert.equal(failureOf(failed('RESOURCE_EXHAUSTED'), 7).class, 'outOfMemory');
    assert.equal(failureOf(new EngineError('kernelFailed', 'x', { retryable: true }), 7).class, 'deviceFailed');
  });

  it('includes the stack trace of unexpected errors', () => {
    assert.match(failureOf(new TypeError('x is undefined'), 1).message, /x is undefined[\s\S]*classify\.test\.ts/);
    assert.match(failureOf('text', 1).message, /text/);
  });
});

describe('withDoctorHint', () => {
  it('adds the doctor hint to a GPU error only once', () => {
    const two = new EngineError('engineMissing', '2 GPUs are visible; set CUDA_VISIBLE_DEVICES');
    const hinted = withDoctorHint(two, 'gpu');
    assert.ok(hinted instanceof EngineError);
    assert.match(hinted.message, /^2 GPUs are visible; set CUDA_VISIBLE_DEVICES; npx hayate doctor checks/);
    assert.deepEqual([failureOf(hinted, undefined).class, hinted.cause], ['engineMissing', two]);
    assert.equal(withDoctorHint(hinted, 'gpu'), hinted);
  });

  it('leaves other errors unchanged', () => {
    for (const error of [new EngineError('outOfMemory', 'full'), new TypeError('x'), undefined]) {
      assert.equal(withDoctorHint(error, 'gpu'), error);
    }
    const missing = new EngineError('engineMissing', 'not installed');
    assert.equal(withDoctorHint(missing, 'cpu'), missing);
  });
});
