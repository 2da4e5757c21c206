import assert from 'node:assert/strict';
import { parseQuantity } from '@hayate/crds/quantity.ts';
import type { TrainingState } from '../../checkpoint/state.ts';
import { type BuildRequest, buildTraining, type CompiledTraining } from '../../compile/build.ts';
import { initialState } from '../../compile/testing/initial-state.ts';
import { attentionFallback } from '../../engine/attention-choice.ts';
import { chunkedAttrsOf } from '../../engine/chunked.ts';
import { computationOf, type Engine } from '../../engine/engine.ts';
import { generator } from '../../engine/random.ts';
import { testSettings } from '../../engine/testing/native-setup.ts';
import { openTestEngine } from '../../engine/testing/test-engines.ts';
import { captureTraining } from '../../graph/capture.ts';
import type { TrainingProgram } from '../../program/define.ts';
import { postedOf, trainSingleRank } from '../../step/testing/train-single-rank.ts';
import { type BuildOptions, fromConfig } from './build-model.ts';
import { fromPretrained } from './from-pretrained.ts';
import { addMixtral, addSmolLm3, cases, fixture, programOf, relativeError, start } from './testing/fine-tune.ts';

/** Three chunks leave a remainder of 16 rows. Four groups also split the query heads that share a key head. */
const techniques = {
  'rows in chunks': { rowChunks: 3 },
  'groups of heads': { headGroups: 4 },
  replays: { replay: 1, forwardSegments: 16 },
};
/** Only packed rows get blocks of queries. */
const allTechniques = { rowChunks: 3, headGroups: 4, queryBlocks: 3, replay: 1, forwardSegments: 16, recomputation: 7 };

const sgd = () => ({ kind: 'sgd', learningRate: 0.05 }) as const;

const joined = ({ tensors }: TrainingState) => Float32Array.from(tensors.flatMap(({ data }) => [...data]));

/** With SGD, the change of the weights is the sum of the gradients. A second step gives LoRA's first matrix one. */
async function train(program: TrainingProgram, engine: Engine, changes: Partial<BuildRequest> = {}) {
  const { training, state } = await start({ ...program, optimizer: sgd }, engine, {}, { singleRank: true, ...changes });
  return await stepsOf(training, state);
}

async function stepsOf(training: CompiledTraining, state: TrainingState, count = 2) {
  const before = joined(state);
  const result = await trainSingleRank(training, { state, steps: count });
  const steps = postedOf(result, 'step');
  assert.deepEqual(
    steps.flatMap(({ warning }) => warning ?? []),
    [],
  );
  const after = joined(result.finished.state);
  const metrics = result.measured.flatMap((validation) => Object.values(validation.metrics));
  return {
    training,
    measuredPeakBytes: result.finished.measuredPeakBytes,
    losses: Float32Array.from([...steps.map(({ loss }) => loss!), ...metrics]),
    gradients: before.map((weight, at) => weight - after[at]!),
  };
}
type Trained = Awaited<ReturnType<typeof train>>;

function assertSame(actual: Trained, expected: Trained, tolerance = 1e-5): void {
  const lossError = relativeError(actual.losses, expected.losses);
  const gradientError = relativeError(actual.gradients, expected.gradients);
  assert.ok(lossError < tolerance && gradientError < 30 * tolerance, `off by ${lossError} and ${gradientError}`);
}

/** Which techniques a compiled step really has. */
function techniquesOf({ graph }: CompiledTraining): string[] {
  const computations = graph.nodes.map(computationOf);
  const loops = computations.flatMap(({ calls }) => calls.flatMap((call) => chunkedAttrsOf(call) ?? []));
  const isOverHeads = loops.map(({ runs }) => /^(Attention|Chunked)/.test(runs[0]!.body.calls[0]!.kernel));
  return [
    ...(isOverHeads.includes(false) ? ['rows in chunks'] : []),
    ...(isOverHeads.includes(true) ? ['groups of heads'] : []),
    ...(new Set(computations).size < computations.length ? ['replays'] : []),
  ];
}

async function llamaWith(options: Partial<BuildOptions>): Promise<TrainingProgram> {
  const { program, inputs, y } = await programOf({ ...cases['llama3']!, model: fixture('llama3') });
  const { build } = await fromPretrained(fixture('llama3'));
  const validation = { data: () => ({ numSamples: 2, x: inputs['x']!, y }) };
  return { ...program, model: (tf) => build(tf, { sequenceLength: 8, ...options }), validation };
}

describe('the techniques for long sequences @native', () => {
  let xla: Engine;
  let wasm: Engine;
  beforeEach(async () => {
    xla = await openTestEngine('xla');
    wasm = await openTestEngine('wasm');
  });
  afterEach(() => xla.dispose());

  const lora = { rank: 2, dropout: 0.25, targetModules: 'all-linear' } as const;
  for (const [name, fixed] of Object.entries(techniques))
    it(`keep the losses, gradients, dropout masks and validation of LoRA: ${name}`, async () => {
      const program = await llamaWith({ lora });
      const actual = await train(program, xla, { fixed });
      assert.deepEqual(techniquesOf(actual.training), [name]);
      assertSame(actual, await train(program, wasm));
    });

  it('keep the results of FP8 @slow', async () => {
    const program = await llamaWith({ lora: { ...lora, dropout: 0 }, quantization: 'fp8' });
    const actual = await train(program, xla, { fixed: { ...allTechniques, transposedCopies: 0.5, lossChunks: 2 } });
    assert.deepEqual(techniquesOf(actual.training), Object.keys(techniques));
    assertSame(actual, await train(program, xla), 1e-4);
  });

  it('change the results of bfloat16 only by rounding @slow', async () => {
    const engine = await openTestEngine('xla', { precision: 'bfloat16' });
    try {
      const program = await llamaWith({});
      assertSame(await train(program, engine, { fixed: allTechniques }), await train(program, engine), 1e-3);
    } finally {
      engine.dispose();
    }
  });

  /** These have packed rows, a sliding window, sinks, experts, a mask, and batch normalization with moving averages. */
  const quickCases = new Set(['gpt_oss-packed', 'bert-classifier', 'resnet-basic']);
  for (const [name, given] of Object.entries(cases))
    it(`keep the losses and gradients of ${name}${quickCases.has(name) ? '' : ' @long'}`, async () => {
      await Promise.all([addSmolLm3(), addMixtral()]);
      const { program } = await programOf({ ...given, model: fixture(given.model) });
      const actual = await train(program, xla, { fixed: allTechniques });
      const used = techniquesOf(actual.training);
      assert.ok(used.includes(name.startsWith('resnet') ? 'replays' : 'rows in chunks'), used.join());
      if (quickCases.has(name) && !name.startsWith('resnet')) assert.deepEqual(used, Object.keys(techniques));
      assertSame(actual, await train(program, wasm));
    });
});

/** Trains random weights on one sample of random tokens. If it is packed, it has documents of up to 1,000 tokens. */
async function trainRandom(
  engine: Engine,
  config: object,
  options: BuildOptions,
  changes: Partial<BuildRequest>,
  steps = 2,
) {
  const length = options.sequenceLength!;
  const random = generator(0);
  const ids = Int32Array.from({ length }, () => 256 * random());
  const x = options.packed ? { input_ids: ids, position_ids: ids.map((_, at) => at % 1000) } : ids;
  const program: TrainingProgram = {
    model: (tf) => fromConfig({ vocab_size: 256, max_position_embeddings: 2 ** 20, ...config }).build(tf, options),
    loss: 'sparseSoftmaxCrossEntropy',
    optimizer: sgd,
    data: () => Array.from({ length: steps }, () => ({ x, y: ids.map((id) => id % 7) })),
  };
  const request = { program, parameters: {}, batchSize: 1, seed: 0, recycling: true, singleRank: true, engine };
  const training = await buildTraining({ ...request, ...changes });
  return await stepsOf(training, initialState(training), steps);
}

describe('the trace of a long sequence', () => {
  it("draws no numbers for LoRA's dropout, whose largest mask here would take 64 GiB", async () => {
    const config = { model_type: 'llama', num_hidden_layers: 1, hidden_size: 32, intermediate_size: 2 ** 17 };
    const options = { sequenceLength: 2 ** 17, lora: { rank: 1, dropout: 0.1, targetModules: ['down_proj'] } };
    const program: TrainingProgram = {
      model: (tf) =>
        fromConfig({ ...config, num_attention_heads: 2, max_position_embeddings: 2 ** 17 }).build(tf, options),
      loss: 'sparseSoftmaxCrossEntropy',
      optimizer: sgd,
      data: () => [],
    };
    const request = { program, parameters: {}, batchSize: 1, seed: 0 };
    const { graph } = await captureTraining({ ...request, fusedAttention: true, largeWeights: 'deferred' });
    assert.deepEqual(
      graph.randomInputs.map(({ value, distribution }) => [graph.values[value]!.shape, distribution]),
      [[[2 ** 17, 2 ** 17], { kind: 'uniform', min: 0, max: 1 }]],
    );
  });
});

describe('a long sequence on CPUs @native @slow', () => {
  it('trains in half of the memory that the other techniques need, with the same result', async () => {
    const sizes = { hidden_size: 32, intermediate_size: 128, num_attention_heads: 8, num_key_value_heads: 2 };
    const config = { model_type: 'llama', num_hidden_layers: 2, ...sizes };
    const engine = await openTestEngine('xla');
    try {
      const trainWith = (changes: Partial<BuildRequest>) =>
        trainRandom(engine, config, { sequenceLength: 512 }, changes);
      const refusal = await trainWith({ budgetBytes: 1, fixed: { rowChunks: 1, headGroups: 1, replay: 0 } }).then(
        () => '',
        String,
      );
      const budgetBytes = parseQuantity(/feasible budget is an estimated (\w+)/.exec(refusal)![1])! / 2;
      const actual = await trainWith({ budgetBytes });
      assert.ok(actual.measuredPeakBytes <= budgetBytes, `${actual.measuredPeakBytes} of ${budgetBytes} bytes`);
      assert.match(actual.training.notes.join(), /attention in \d groups of heads/);
      assertSame(actual, await trainWith({}));
    } finally {
      engine.dispose();
    }
  });
});

/** These are large enough for cuDNN. The dry run on CPUs has short sequences. */
describe(`the techniques for long sequences on the ${testSettings.device} @gpu`, () => {
  const isGpu = testSettings.device === 'gpu';
  const sequenceLength = isGpu ? 4096 : 64;
  const sizes = {
    num_hidden_layers: 2,
    hidden_size: 512,
    num_attention_heads: 8,
    num_key_value_heads: 2,
    head_dim: 64,
  };
  const llama = { model_type: 'llama', intermediate_size: 1024, ...sizes };
  const experts = {
    model_type: 'qwen3_moe',
    num_experts: 8,
    num_experts_per_tok: 2,
    moe_intermediate_size: 128,
    ...sizes,
  };
  const lora = { rank: 8, dropout: 0.1, targetModules: 'all-linear' } as const;
  const packed = { sequenceLength, packed: true };
  const wide = { hidden_size: 4096, num_attention_heads: 32, num_key_value_heads: 8, head_dim: 128 };
  const jobs: Record<string, [config: object, options: BuildOptions, changes?: BuildRequest['fixed']]> = {
    'QLoRA with dropout': [llama, { sequenceLength, lora, quantization: 'nf4' }],
    'packed rows in a sliding window': [
      { ...llama, model_type: 'mistral', sliding_window: 600 },
      { ...packed, maxDocuments: 8 },
    ],
    'packed rows with offsets': [llama, { ...packed, maxDocuments: 8 }, { queryBlocks: 1 }],
    'experts and a mask of packed rows': [experts, packed],
    '393,216 tokens with the attention of Llama 8B': [
      { ...llama, ...(isGpu && wide), num_hidden_layers: 1, intermediate_size: 256 },
      { sequenceLength: isGpu ? 393_216 : 64, lora: { ...lora, dropout: 0 } },
    ],
  };
  for (const [name, [config, options, changes]] of Object.entries(jobs))
    it(`keep the losses and gradients of ${name}`, async () => {
      const engine = await openTestEngine('xla', { precision: 'bfloat16', deterministic: false });
      try {
        const fixed = { ...allTechniques, rowChunks: 5, headGroups: 32, ...changes };
        const actual = await trainRandom(engine, config, options, { fixed });
        assert.ok(
          techniquesOf(actual.training).length >= 2 && !actual.training.notes.join().includes(attentionFallback),
        );
        assertSame(actual, await trainRandom(engine, config, options, {}), 1e-3);
      } finally {
        engine.dispose();
      }
    }).timeout(400_000);
});
