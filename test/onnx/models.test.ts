import assert from 'node:assert/strict';
import { mkdtempSync, readdirSync, rmSync, statSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { generator } from '../../worker/engine/random.ts';
import { elementsOf } from '../../worker/engine/tensor.ts';
import { type Tensor, type Tf, tf } from '../../worker/engine/tf.ts';
import { checkExport, withClassesOf } from '../../worker/graph/export-check.ts';
import { isCustom, type Layer } from '../../worker/graph/layers.ts';
import { withSession } from '../../worker/graph/session.ts';
import { defaultStorage } from '../../worker/io/storage/open-storage.ts';
import { groupedLinear } from '../../worker/layers/grouped-linear.ts';
import { onnxFormat } from '../../worker/models/export/onnx/format.ts';
import { writeModel } from '../../worker/models/export/write-model.ts';
import { loadModel } from '../../worker/models/files/load-model.ts';
import type { TrainingProgram } from '../../worker/program/define.ts';
import { loadBuiltin } from '../../worker/program/load.ts';
import { parseParameters } from '../../worker/program/parameters.ts';
import { datasets } from '../comparison/ordinary/datasets.ts';
import { losses } from '../comparison/ordinary/losses.ts';
import { models } from '../comparison/ordinary/models.ts';
import { only, stack } from '../comparison/ordinary/parts.ts';
import { differenceOf, type Run, runOnnx, writeFiles } from './runtime.ts';

const { layers } = tf;
type Subject = Pick<TrainingProgram, 'model'> & { parameters?: unknown; given?: object };

/** Returns the model as a job would save it. Its weights are those of its initializers, with noise. */
function savedModelOf({ model, given = {} }: Subject) {
  const request = { program: { model } as TrainingProgram, parameters: given, batchSize: 2, seed: 1 };
  return withSession(request, async (session) => {
    const { tree, recording } = session;
    const { model: described, frozen } = session.describe([]);
    const random = generator(2);
    const noisy = frozen.map(({ data, ...spec }) => ({
      ...spec,
      data: data.map((value) => value + (random() - 0.5) / 50),
    }));
    const inputs = tree.model.inputs.map(({ shape, dtype }) =>
      recording.feed([2, ...(shape.slice(1) as number[])], dtype as 'float32'),
    );
    const saved = await checkExport(session, described, inputs);
    const trained = { layers: saved, tensors: new Map(noisy.map((tensor) => [tensor.name, tensor])) };
    return { trained, custom: tree.nodes.map(({ layer }) => layer).filter(isCustom) };
  });
}

function own(compute: (x: Tensor) => Tensor, outputShape?: number[]): () => Layer {
  class Own extends layers.Layer {
    static className = 'Own';
    override computeOutputShape = (shape: never) => (outputShape ? [null, ...outputShape] : shape);
    override call = (x: unknown) => compute(only(x));
  }
  return () => new Own({ name: 'mine' });
}

describe('a model in ONNX Runtime @e2e', () => {
  let folder: string;
  let count = 0;
  before(() => (folder = mkdtempSync(path.join(tmpdir(), 'hayate-onnx-'))));
  after(() => rmSync(folder, { recursive: true }));

  /** Exports a model twice, and predicts with its export for TensorFlow.js. */
  async function prepare(subject: Subject, { batchSizes = [1, 7], maxBytes = 2 ** 30, trainedBatchSize = 1 } = {}) {
    const { trained, custom } = await savedModelOf(subject);
    const directory = path.join(folder, String(count++));
    const identity = { schedule: { batchSize: trainedBatchSize } } as never;
    const { files, fixedBatchSize } = await onnxFormat({ ...trained, identity }, custom, maxBytes);
    await writeModel(directory, trained, ['tfjs'], defaultStorage);
    using _classes = withClassesOf(custom);
    const { model } = await loadModel(directory);
    const random = generator(3);
    // Whole numbers below 9 suit every embedding, and 0 is padding.
    const batches = batchSizes.map((batchSize) =>
      model.inputs.map(({ shape: [, ...sample] }) => {
        const shape = [batchSize, ...(sample as number[])];
        return { shape, values: Float32Array.from({ length: elementsOf(shape) }, () => Math.floor(3 * random())) };
      }),
    );
    const expected = batches.map((batch) => {
      const inputs = batch.map(({ shape, values }, at) => tf.tensor([...values], shape, model.inputs[at]!.dtype));
      return [model.predict(inputs)].flat().map((output) => ({ shape: output.shape, values: output.dataSync() }));
    });
    const names = { inputs: model.inputNames, outputs: model.outputNames };
    return { file: await writeFiles(directory, files), batches, expected, fixedBatchSize, names };
  }

  async function assertPredicts(subjects: Record<string, Subject>, options?: Parameters<typeof prepare>[1]) {
    const prepared = await Array.fromAsync(Object.values(subjects), (subject) => prepare(subject, options));
    const runs = await runOnnx(prepared.map(({ file, batches }) => ({ file, batches })));
    const differences = Object.keys(subjects).flatMap((name, at) => {
      const difference = differenceOf(runs[at]!, prepared[at]!.expected);
      return difference === undefined ? [] : `${name}: ${difference}`;
    });
    assert.deepEqual(differences, []);
    for (const [at, { names }] of prepared.entries())
      assert.deepEqual({ inputs: Object.keys(runs[at]!.inputs), outputs: runs[at]!.outputs }, names);
    return runs.map((run, at) => ({ ...run, ...prepared[at]! }));
  }
  const nodesOf = ({ operators }: Pick<Run, 'operators'>) => Object.values(operators).reduce((sum, each) => sum + each);

  async function builtin(name: 'mnist' | 'resnet50' | 'gpt2', given: Record<string, unknown>): Promise<Subject> {
    const program = await loadBuiltin(name);
    return { model: program.model, given: parseParameters(program, given) as object };
  }

  it('gives the predictions of each ordinary program, except those that are random', async () => {
    const all = Object.entries({ ...models, ...losses, ...datasets });
    const isRandom = ([name]: [string, unknown]) => name.endsWith('VAE');
    await assertPredicts(Object.fromEntries(all.filter((entry) => !isRandom(entry))));
    assert.equal(all.filter(isRandom).length, 2);
    for (const [, program] of all.filter(isRandom))
      await assert.rejects(prepare(program), /the layer \S*reparameterize\S* draws random numbers in inference/i);
  });

  it('gives those of the examples, with the operators that runtimes fuse', async () => {
    const { default: fashion } = await import('../../deploy/examples/fashion-mnist/program.ts');
    const [, , gpt2] = await assertPredicts({
      mnist: await builtin('mnist', {}),
      fashion: {
        model: fashion.model as never,
        given: parseParameters(fashion as never, { folder: 'unread' }) as object,
      },
      gpt2: await builtin('gpt2', { sequenceLength: 8, vocabularySize: 20, hiddenSize: 16, layers: 2, heads: 2 }),
    });
    assert.partialDeepStrictEqual(gpt2!.operators, { LayerNormalization: 5, Gelu: 2, Softmax: 2 });
    assert.deepEqual(Object.values(gpt2!.inputs), [['batch', 8]]);
  });

  it('gives those of ResNet-50, with a transpose only at its input @slow', async () => {
    const [run] = await assertPredicts({ resnet: await builtin('resnet50', { imageSize: 32 }) });
    assert.partialDeepStrictEqual(run!.operators, { Conv: 53, BatchNormalization: 53, Transpose: 1 });
  });

  it('has a small graph for long recurrent layers @slow', async () => {
    const recurrent = (create: () => Layer[]) => ({
      model: stack([100], () => [layers.embedding({ inputDim: 9, outputDim: 3, maskZero: true }), ...create()]),
    });
    const sequences = { units: 2, returnSequences: true };
    const runs = await assertPredicts({
      lstm: recurrent(() => [layers.lstm({ units: 2 })]),
      stacked: recurrent(() => [
        layers.gru(sequences),
        layers.simpleRNN(sequences),
        layers.timeDistributed({ layer: layers.dense({ units: 2 }) }),
      ]),
      bidirectional: recurrent(() => [layers.bidirectional({ layer: layers.lstm(sequences) })]),
    });
    for (const run of runs) assert.ok(run.operators['Loop']! >= 1 && nodesOf(run) < 400, JSON.stringify(run.operators));
  });

  it('follows the batch size in shapes, ranges and constants of its own layers', async () => {
    const around = (create: () => Layer) => ({ model: stack([4], () => [layers.dense({ units: 4 }), create()]) });
    const weights = () =>
      tf.tensor(
        Array.from({ length: 48 }, (_, at) => Math.sin(at)),
        [3, 4, 4],
      );
    const runs = await assertPredicts({
      ones: around(own((x) => tf.concat([tf.ones([x.shape[0], 1]), x.slice([0, 1])], 1))),
      range: around(own((x) => x.add(tf.range(0, x.shape[0]).reshape([-1, 1])))),
      similarities: around(own((x) => x.matMul(x, false, true).matMul(x))),
      experts: around(own((x) => groupedLinear(x, weights(), tf.topk(x.slice([0, 1]), 2).indices, { sums: true }))),
      '17 units': { model: stack([17, 1], () => [layers.flatten(), layers.dense({ units: 17, activation: 'gelu' })]) },
    });
    assert.deepEqual(new Set(runs.map(({ fixedBatchSize }) => fixedBatchSize)), new Set([undefined]));
  });

  it("has the job's batch size if it depends on one", async () => {
    const around = (compute: (x: Tensor) => Tensor) => ({ model: stack([4], () => [own(compute)()]) });
    const subjects = { scaled: around((x) => x.div(x.shape[0])), reshaped: around((x) => x.reshape([2, 4])) };
    for (const run of await assertPredicts(subjects, { batchSizes: [2], trainedBatchSize: 2 }))
      assert.deepEqual([run.fixedBatchSize, Object.values(run.inputs)], [2, [[2, 4]]]);
  });

  it('has its weights in a second file if it is too large for one', async () => {
    const [run] = await assertPredicts({ mnist: await builtin('mnist', {}) }, { maxBytes: 1000 });
    assert.ok(readdirSync(path.dirname(run!.file)).includes('model.onnx.data'));
    assert.ok(statSync(run!.file).size < 5000);
  });

  it('has the normalization of its images under the name of its input', async () => {
    const { trained } = await savedModelOf({ model: stack([2, 2, 1], () => [layers.flatten()]) });
    const normalization = { shape: [2, 2, 1], mean: [0.5], std: [0.25] };
    const metadata = { preprocessing: { x: normalization } } as never;
    const { files } = await onnxFormat({ ...trained, layers: { ...trained.layers, metadata } });
    const [run] = await runOnnx([{ file: await writeFiles(folder, files), batches: [] }]);
    const [inputName] = Object.keys(run!.inputs) as [string];
    assert.deepEqual(JSON.parse(run!.metadata['preprocessing']!), { [inputName]: normalization });
  });

  it('names the layer whose kernel has no translation', async () => {
    const model = (given: Tf) => stack([4], () => [own((x) => tf.cumprod(x, 1))()])(given);
    await assert.rejects(prepare({ model }), /the layer mine calls the kernel Cumprod, which has no translation/);
  });
});
