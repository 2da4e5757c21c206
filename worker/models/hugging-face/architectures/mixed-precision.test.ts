import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { TrainingState } from '../../../checkpoint/state.ts';
import { allTensors } from '../../../checkpoint/state-buffer.ts';
import type { CompiledTraining } from '../../../compile/build.ts';
import { compileForwardPass } from '../../../compile/forward-passes.ts';
import { assignElementTypes } from '../../../compile/segments/mixed-precision.ts';
import type { Engine } from '../../../engine/engine.ts';
import { openEngine } from '../../../engine/open.ts';
import { elementsOf } from '../../../engine/tensor.ts';
import { withCompilationCache } from '../../../engine/testing/compilation-cache.ts';
import { testSettings } from '../../../engine/testing/native-setup.ts';
import { skipTest } from '../../../engine/testing/skip.ts';
import { tf } from '../../../engine/tf.ts';
import { openXlaEngine } from '../../../engine/xla/open.ts';
import type { XlaOptions } from '../../../engine/xla/pjrt/client.ts';
import { openPjrtClient } from '../../../engine/xla/pjrt/open.ts';
import { captureDecoding, captureTraining } from '../../../graph/capture.ts';
import { batchFeeds, type Graph, inputsOf } from '../../../graph/graph.ts';
import { runGraph } from '../../../graph/testing/run-graph.ts';
import { defaultStorage } from '../../../io/storage/open-storage.ts';
import type { TrainingProgram } from '../../../program/define.ts';
import { trainSingleRank } from '../../../step/testing/train-single-rank.ts';
import { trainedModel, writeModel } from '../../export/write-model.ts';
import { fromConfig } from '../build-model.ts';
import { type Json, parseJson } from '../config.ts';
import { builtInModelTypes, fixture, programOf, start } from '../testing/fine-tune.ts';
import { transformersPython } from '../testing/python.ts';

const configOf = (name: string) => parseJson(name, 'config.json', readFileSync(fixture(`${name}/config.json`)));

describe('a recurrent layer in BFloat16', () => {
  before(() => openEngine('wasm'));

  for (const name of ['nemotron_h', 'qwen3_5_text'])
    it(`keeps the states and time steps of ${name} in float32 @integration`, async () => {
      // Three chunks, so that training has a state.
      const maxLength = 130;
      const program: TrainingProgram = {
        model: () => fromConfig(configOf(name)).build(tf, { sequenceLength: maxLength }),
        loss: 'sparseSoftmaxCrossEntropy',
        optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
        data: () => [],
      };
      const request = { program, parameters: {}, batchSize: 1, seed: 0 };
      const typesOf = (graph: Graph, values: readonly number[]) => {
        const types = assignElementTypes(graph, 'bfloat16', new Set());
        return [...new Set(values.map((id) => types[id]))];
      };
      const timeSteps = ({ nodes }: Graph) => nodes.filter(({ kernel }) => kernel === 'Softplus').flatMap(inputsOf);
      const { graph: training } = await captureTraining(request);
      assert.deepEqual(typesOf(training, timeSteps(training)), ['f32']);

      for (const chunkLength of [1, maxLength]) {
        const shape = { batchSize: 1, chunkLength, maxLength };
        const { graph, cache } = (await captureDecoding({ ...request, variables: training.variables }, shape))!;
        const states = cache.flatMap(({ kind, output }) => (kind === 'state' ? graph.outputs[output]! : []));
        assert.deepEqual([typesOf(graph, states), typesOf(graph, timeSteps(graph))], [['f32'], ['f32']]);
      }
    });
});

const encoders = ['bert', 'roberta', 'xlm-roberta', 'distilbert', 'vit', 'resnet'];
const models = [
  ...encoders,
  ...'gpt2 llama mistral mistral3 phi3 qwen2 qwen3 qwen3_moe qwen3_next qwen3_5_text qwen3_5_moe gemma3'.split(' '),
  ...'gemma4 gemma4_moe gemma4_unified glm4 glm4_moe glm4_moe_lite gpt_oss granite granitemoe'.split(' '),
  ...'granitemoehybrid muse_glimmer nemotron_h'.split(' '),
];
const length = 1000;

/** Like a GPU, it keeps no more precision between two kernels than the type of the value has. */
function openStrictEngine(): Engine {
  const client = withCompilationCache(openPjrtClient(testSettings.device, process.env));
  const compile = client.compile.bind(client);
  client.compile = (text: string, options: XlaOptions) =>
    compile(text, { ...options, xla_allow_excess_precision: false });
  return openXlaEngine({ ...testSettings, precision: 'bfloat16' }, client);
}

/** The logits from which completions are chosen, if `tokens` pass through the cache one at a time. */
async function decode(training: CompiledTraining, state: TrainingState, tokens: Int32Array): Promise<Buffer> {
  const { request, captured } = training;
  const options = { variables: captured.variables, fusedAttention: true, largeWeights: 'deferred' } as const;
  const shape = { batchSize: 1, chunkLength: 1, maxLength: length };
  const { graph: traced, cache } = (await captureDecoding({ ...request, ...options }, shape))!;
  const logits = traced.nodes.findLast(({ kernel }) => kernel === 'ArgMax')!.inputs['x'] as number;
  const withLogits = { ...traced, outputs: traced.outputs.with(0, logits) };
  const { graph } = await compileForwardPass(training, { graph: withLogits, metrics: [] });

  const weights = new Map(allTensors(state).map(({ name, data }) => [name, data]));
  const constants = graph.constants.map((each) => ({ ...each, data: weights.get(each.weight ?? '') ?? each.data }));
  const numbered = { ...graph, constants, feeds: batchFeeds(graph).map((feed, at) => ({ ...feed, name: String(at) })) };
  const variables = captured.variables.map(({ name }) => weights.get(name)!);
  const cached = cache.map((entry) => new Float32Array(elementsOf(entry.shape)));
  const rows = Array.from(tokens, (token, position) => {
    const feeds = [Int32Array.of(token), Int32Array.of(position), Float32Array.of(1), ...cached];
    const { outputs } = runGraph(request.engine, numbered, { variables, feeds: Object.fromEntries(feeds.entries()) });
    for (const [at, { output }] of cache.entries()) {
      // A state is as long as its update, so this replaces it.
      const update = outputs[output]!;
      cached[at]!.copyWithin(0, update.length).set(update, cached[at]!.length - update.length);
    }
    return new Uint8Array(Float32Array.from(outputs[0]!).buffer);
  });
  return Buffer.concat(rows);
}

type Errors = Record<string, { hayate: number; autocast: number }>;

/** Runs a command of precision_reference.py for one model, and returns its result. */
function reference(command: 'create' | 'compare', name: string, folder: string): unknown {
  const script = join(import.meta.dirname, '../testing/precision_reference.py');
  const output = execFileSync(transformersPython(), [script, command, folder, String(length), name], { stdio: 'pipe' });
  return (JSON.parse(String(output)) as Json)[name];
}

/** Trains and decodes the random model in `folder`, and returns the relative errors against float32. */
async function measure(name: string, folder: string, engine: Engine): Promise<Errors> {
  const { program, inputs } = await programOf({ model: join(folder, name, 'model'), learningRate: 1, length });
  const optimizer = () => ({ kind: 'sgd', learningRate: 1 }) as const;
  const { training, state } = await start({ ...program, optimizer }, engine);
  if (!encoders.includes(name)) {
    const tokens = inputs['x']!.subarray(0, length) as Int32Array;
    writeFileSync(join(folder, name, 'decoded.bin'), await decode(training, state, tokens));
  }
  const { finished } = await trainSingleRank(training, { state, steps: 1 });
  const trained = trainedModel(training.model, { ...state, ...finished.state });
  await writeModel(join(folder, name, 'trained'), trained, ['huggingface'], defaultStorage);
  return reference('compare', name, folder) as Errors;
}

describe('every architecture', () => {
  it('is in the comparison with autocast @integration', () => {
    const textConfigs = models.map(configOf).map((config) => (config['text_config'] ?? config) as Json);
    const compared = new Set(textConfigs.map((config) => config['model_type']));
    assert.deepEqual(
      builtInModelTypes().filter((type) => !compared.has(type)),
      [],
    );
  });
});

for (const tier of ['@long', '@gpu'])
  describe(`BFloat16 against autocast, over 1,000 tokens ${tier}`, function () {
    this.timeout(3_600_000);
    const selected = process.env['MODELS']?.split(',') ?? models;
    let folder: string;
    let engine: Engine;
    before(function () {
      folder = mkdtempSync(join(tmpdir(), 'hayate-precision-'));
      // HAYATE_TEST_DEVICE=cpu is a dry run.
      if (tier === '@gpu' && process.env['HAYATE_TEST_DEVICE'] === undefined)
        return skipTest(this, 'HAYATE_TEST_DEVICE is not gpu');
      engine = openStrictEngine();
    });
    after(() => rmSync(folder, { recursive: true }));

    for (const name of selected)
      it(`${name}: has at most 1.5 times the error in its gradients and in the logits of its completions`, async function () {
        const referenceProblem = reference('create', name, folder) as string | null;
        if (referenceProblem !== null) return skipTest(this, referenceProblem);
        const found = Object.entries(await measure(name, folder, engine));
        const ratios = found.map(([what, { hayate, autocast }]) => `${what} ${(hayate / autocast).toFixed(2)}`);
        console.log(`      ${name}: ${ratios.join(', ')}`);
        for (const [what, error] of found)
          assert.ok(error.hayate <= 1.5 * error.autocast, `${what}: ${JSON.stringify(error)}`);
      });
  });
