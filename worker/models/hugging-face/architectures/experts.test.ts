import assert from 'node:assert/strict';
import { cpSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { allTensors } from '../../../checkpoint/state-buffer.ts';
import { withRecomputation } from '../../../compile/recomputation/duplicate.ts';
import { maxRecomputationLevel } from '../../../compile/recomputation/select.ts';
import { assignElementTypes } from '../../../compile/segments/mixed-precision.ts';
import { openEngine } from '../../../engine/open.ts';
import { type Tensor, tf } from '../../../engine/tf.ts';
import { captureTraining } from '../../../graph/capture.ts';
import { type Graph, inputsOf } from '../../../graph/graph.ts';
import { runGraph } from '../../../graph/testing/run-graph.ts';
import { defaultStorage } from '../../../io/storage/open-storage.ts';
import type { TrainingProgram } from '../../../program/define.ts';
import { routedExperts } from '../../../program/layers.ts';
import { trainSingleRank } from '../../../step/testing/train-single-rank.ts';
import { safetensorsFile } from '../../export/safetensors-format.ts';
import { trainedModel, type WriteOptions, writeModel } from '../../export/write-model.ts';
import { type BuildOptions, fromConfig } from '../build-model.ts';
import { fromPretrained } from '../from-pretrained.ts';
import {
  type Case,
  fixture,
  logitsOf,
  programOf,
  readSafetensors,
  relativeError,
  start,
} from '../testing/fine-tune.ts';
import { HubServer } from '../testing/hub-server.ts';

type StateDict = Awaited<ReturnType<typeof readSafetensors>>;
const configOf = (model: string) => JSON.parse(readFileSync(fixture(`${model}/config.json`), 'utf8'));

describe('mixtures of experts @integration', function () {
  this.timeout(120_000);
  let root: string;
  let folders = 0;
  const newFolder = () => join(root, String(folders++));
  before(() => (root = mkdtempSync(join(tmpdir(), 'hayate-experts-'))));
  after(() => rmSync(root, { recursive: true }));

  /** A copy of a fixture with other weights. */
  async function edited(model: string, edit: (weights: StateDict) => void): Promise<string> {
    const folder = newFolder();
    cpSync(fixture(model), folder, { recursive: true });
    const weights = await readSafetensors(join(folder, 'model.safetensors'));
    edit(weights);
    const tensors = Object.entries(weights).map(([name, tensor]) => ({ name, ...tensor }));
    const { content } = safetensorsFile('', tensors, {});
    await defaultStorage.write(join(folder, 'model.safetensors'), content);
    return folder;
  }

  async function open(model: string, more: Partial<Case> = {}) {
    const { program, inputs, y } = await programOf({ model, learningRate: 0, ...more });
    const engine = await openEngine('wasm');
    const validation = { data: () => [{ x: inputs['x']!, y }] };
    const { training, state } = await start({ ...program, validation }, engine);
    const write = async (options: WriteOptions = {}) => {
      const folder = newFolder();
      await writeModel(folder, trainedModel(training.model, state), ['huggingface'], defaultStorage, options);
      return await readSafetensors(join(folder, 'model.safetensors'));
    };
    return { training, state, write, logits: () => logitsOf(training, state, { ...inputs, y }, engine) };
  }

  describe('files', () => {
    /** Turns the tensors of the six experts of a layer into the two parameters of transformers. */
    function fuse(weights: StateDict): void {
      for (const experts of [0, 2].map((layer) => `model.layers.${layer}.mlp.experts`)) {
        const take = (...parts: string[]) => {
          const keys = [0, 1, 2, 3, 4, 5].flatMap((expert) =>
            parts.map((part) => `${experts}.${expert}.${part}.weight`),
          );
          const data = Float32Array.from(keys.flatMap((key) => [...weights[key]!.data]));
          for (const key of keys) delete weights[key];
          return data;
        };
        weights[`${experts}.gate_up_proj`] = { shape: [6, 6, 8], data: take('gate_proj', 'up_proj') };
        weights[`${experts}.down_proj`] = { shape: [6, 8, 3], data: take('down_proj') };
      }
    }

    it('load with one tensor for each expert or for all, and are exported as they were', async () => {
      const { before } = await readSafetensors(fixture('qwen3_moe-balanced.reference.safetensors'));
      for (const folder of [fixture('qwen3_moe'), await edited('qwen3_moe', fuse)]) {
        const { logits, write } = await open(folder);
        assert.ok(relativeError(await logits(), before!.data) < 1e-4);
        assert.deepEqual(await write(), await readSafetensors(join(folder, 'model.safetensors')));
      }
    });

    it('reveal their layout on the Hub by their header alone', async () => {
      const hub = new HubServer(fixture('qwen3_moe'));
      const { env } = process;
      process.env = { ...env, HF_ENDPOINT: await hub.listen(), HF_HUB_CACHE: newFolder() };
      try {
        const { write } = await open('test/llama');
        assert.ok('model.layers.0.mlp.experts.5.up_proj.weight' in (await write()));
      } finally {
        process.env = env;
        hub.close();
      }
    });

    it('keep whole numbers as floats in config.json where transformers needs floats', async () => {
      await (await open(fixture('gemma4'))).write();
      const config = readFileSync(join(root, String(folders - 1), 'config.json'), 'utf8');
      assert.match(config, /"final_logit_softcapping": 2\.0,\n[^]*"hidden_size": 8,\n/);
    });

    it('keep the layers for multi-token prediction in a merged export', async () => {
      const key = 'model.layers.2.mlp.experts.0.up_proj.weight';
      const extra = { shape: [2], data: Float32Array.of(3, 4) };
      const { write } = await open(await edited('glm4_moe', (weights) => (weights[key] = extra)), {
        targetModules: 'all-linear',
      });
      assert.deepEqual((await write({ merge: true }))[key], extra);
    });

    const key = (expert: number) => `model.layers.2.mlp.experts.${expert}.up_proj.weight`;
    const faults: Record<string, [(weights: StateDict) => void, RegExp]> = {
      missing: [(weights) => delete weights[key(0)], /lack model.layers.2.mlp.experts.0.up_proj.weight$/],
      misshapen: [
        (weights) => (weights[key(4)] = { ...weights[key(4)]!, shape: [8, 3] }),
        /experts.4.up_proj.weight \(\[3, 8\] here, \[8, 3\] in the file\)$/,
      ],
      surplus: [(weights) => (weights[key(6)] = weights[key(5)]!), /also have model.layers.2.mlp.experts.6.up_proj/],
    };
    for (const [title, [edit, message]] of Object.entries(faults))
      it(`are refused with the name of a ${title} expert`, async () =>
        assert.rejects(open(await edited('qwen3_moe', edit)), message));
  });

  describe('routing', () => {
    /** From experts_reference.py. */
    const reference = JSON.parse(readFileSync(fixture('experts.json'), 'utf8'));

    async function logitsWith(model: string, edit: (name: string, data: Float32Array) => void) {
      const { state, logits } = await open(fixture(model));
      for (const { name, data } of allTensors(state)) edit(name, data);
      return await logits();
    }

    it('gives the logits of transformers if all scores tie and the choice does not matter', async () => {
      const logits = await logitsWith('granitemoe', (name, data) => {
        if (name.endsWith('/router')) data.fill(0);
        if (/experts\/\w+_kernel$/.test(name)) data.set(data.map((_, at) => data[at % (data.length / 4)]!));
      });
      assert.ok(relativeError(logits, Float32Array.from(reference.ties)) < 1e-4);
    });

    for (const model of ['qwen3_moe', 'glm4_moe'])
      it(`gives NaN, like transformers, if a weight of the router of ${model} is NaN`, async () => {
        const logits = await logitsWith(model, (name, data) => name.endsWith('/router') && data.fill(Number.NaN, -1));
        assert.equal(logits.filter(Number.isNaN).length, reference.nans[model]);
      });

    for (const model of ['qwen3_moe', 'glm4_moe-collapsed'])
      it(`reports the imbalance of ${model} without the padding`, async () => {
        const { training, state } = await open(fixture(model));
        const { measured } = await trainSingleRank(training, { state, steps: 1 });
        assert.ok(Math.abs(measured.at(-1)!.metrics['expertImbalance']! - reference.imbalances[model]) < 1e-6);
      });
  });

  const programWith = (model: string, options: BuildOptions, config: object = {}): TrainingProgram => ({
    model: () => fromConfig({ ...configOf(model), ...config }).build(tf, { sequenceLength: 8, ...options }),
    loss: 'sparseSoftmaxCrossEntropy',
    optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
    data: () => [],
  });
  const capture = (program: TrainingProgram, batchSize = 2) =>
    captureTraining({ program, parameters: {}, batchSize, seed: 0 });

  describe('the graph', () => {
    it('recomputes the experts, but never their choice', async () => {
      const { graph } = await capture(programWith('qwen3_moe', {}), 64);
      const recomputing = withRecomputation(graph, maxRecomputationLevel, 3);
      const count = ({ nodes }: Graph, name: string) => nodes.filter(({ kernel }) => kernel === name).length;
      assert.ok(count(recomputing, 'GroupedLinear') > count(graph, 'GroupedLinear'));
      assert.equal(count(recomputing, 'TopK'), 2);
    });

    it('routes in float32 when the frozen experts are in bfloat16', async () => {
      const { graph } = await capture(programWith('qwen3_moe', { lora: { targetModules: 'all-linear' } }));
      const types = assignElementTypes(graph, 'bfloat16', new Set());
      const typesOf = (suffix: string) =>
        graph.constants.flatMap(({ weight, value }) => (weight?.endsWith(suffix) ? [types[value]] : []));
      assert.deepEqual(
        [typesOf('/router'), typesOf('/down_kernel')],
        [
          ['f32', 'f32'],
          ['bf16', 'bf16'],
        ],
      );
      const scores = graph.nodes.filter(({ kernel }) => kernel === 'TopK').flatMap(inputsOf);
      assert.deepEqual(
        scores.map((id) => types[id]),
        ['f32', 'f32'],
      );
    });

    it('has a load-balancing loss only on request', async () => {
      const isBalanced = async (options: BuildOptions, config = {}) =>
        !(await capture(programWith('qwen3_moe', options, config))).isSingleMean;
      assert.equal(await isBalanced({}), false);
      assert.equal(await isBalanced({}, { output_router_logits: true }), true);
      assert.equal(await isBalanced({ routerAuxLossCoef: 0 }, { output_router_logits: true }), false);
    });

    it('computes what the layer does in plain TensorFlow.js', async () => {
      const model = () => {
        const kernelInitializer = tf.initializers.randomNormal({ stddev: 1, seed: 1 });
        const sizes = { numExperts: 4, topK: 2, units: 3, inputShape: [5, 6] };
        return tf.sequential({ layers: [routedExperts({ ...sizes, activation: 'gelu_new', kernelInitializer })] });
      };
      const x = Float32Array.from({ length: 60 }, (_, at) => Math.sin(at));
      const { graph, initial } = await capture({ ...programWith('', {}), model, loss: 'mse' });
      const feeds = { x, y: new Float32Array(60) };
      const { localGradients } = runGraph(await openEngine('wasm'), graph, { variables: initial, feeds });
      const plain = model();
      const weights = plain.trainableWeights.map((weight) => weight.read() as ReturnType<typeof tf.variable>);
      const { grads } = tf.variableGrads(
        () => tf.mean(tf.square(plain.apply(tf.tensor(x, [2, 5, 6])) as Tensor)),
        weights,
      );
      for (const [at, { name }] of weights.entries())
        assert.ok(relativeError(localGradients[at] as Float32Array, grads[name]!.dataSync<'float32'>()) < 1e-4, name);
    });
  });

  describe('settings', () => {
    it('tell what LoRA trains', async () => {
      const notesOf = async (targetModules: Case['targetModules'] & {}) =>
        (await open(fixture('granitemoe'), { targetModules })).training.notes.join('\n');
      assert.match(
        await notesOf('all-linear'),
        /LoRA trains q_proj, k_proj, v_proj, o_proj, experts.gate_up_proj, experts.down_proj; the routers are frozen/,
      );
      assert.match(await notesOf(['q_proj']), /LoRA trains q_proj; the experts and their routers are frozen/);
    });

    const refusals: [model: string, config: object, BuildOptions, RegExp][] = [
      ['qwen3_moe', {}, { lora: { targetModules: ['gate'] } }, /the LoRA target gate matches no module/],
      ['qwen3_moe', {}, { lora: { targetModules: ['all'] } }, /matches no module; .* write targetModules: all-linear/],
      ['qwen3_moe', {}, { lora: { targetModules: ['up_proj'] } }, /the experts fuse gate_proj and up_proj/],
      [
        'qwen3_moe',
        {},
        { lora: { targetModules: 'all-linear', dropout: 0.1 } },
        /no dropout for the adapters of experts/,
      ],
      ['qwen3_moe', { shared_expert_intermediate_size: 8 }, {}, /shared_expert_intermediate_size: 8 in config.json/],
      ['qwen3_moe', { num_experts_per_tok: 7 }, {}, /topK must be at most the number of experts to choose from/],
      ['glm4_moe', { scoring_func: 'softmax' }, {}, /scoring_func in config.json is not supported/],
      ['glm4_moe', { n_group: 2 }, {}, /count must be a divisor of numExperts/],
      ['gemma4_moe', { use_bidirectional_attention: 'all' }, {}, /use_bidirectional_attention: "all"/],
      ['gemma4_moe', { num_kv_shared_layers: 1 }, {}, /num_kv_shared_layers: 1 .*no earlier layer has the same type/],
      ['gemma4_moe', { top_k_experts: null }, {}, /enable_moe_block: true .*needs num_experts, top_k_experts/],
      ['gemma4_moe', {}, { lora: { modulesToSave: ['router'] } }, /LoRA cannot train the routers/],
      ['llama', {}, { routerAuxLossCoef: 0.01 }, /the model has no experts/],
    ];
    for (const [model, config, options, message] of refusals)
      it(`are refused for ${model} with ${JSON.stringify({ ...config, ...options })}`, () =>
        assert.rejects(
          async () =>
            (await fromPretrained(fixture(model), { config: { ...config } })).build(tf, {
              sequenceLength: 8,
              ...options,
            }),
          message,
        ));
  });
});
