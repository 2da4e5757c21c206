import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { peakBytes } from '../../compile/budget/peak.ts';
import { buildTraining } from '../../compile/build.ts';
import { chunkLoss } from '../../compile/rewrites/chunk-loss.ts';
import type { Engine } from '../../engine/engine.ts';
import { elementsOf } from '../../engine/tensor.ts';
import { openTestEngine } from '../../engine/testing/test-engines.ts';
import { captureTraining } from '../../graph/capture.ts';
import type { Graph } from '../../graph/graph.ts';
import type { TrainingProgram } from '../../program/define.ts';
import { postedOf, trainSingleRank } from '../../step/testing/train-single-rank.ts';
import { causalModelTypes, type Json, parseConfig } from './config.ts';
import { withOverrides } from './overrides.ts';
import { builtInModelTypes, cases, fixture, relativeError } from './testing/fine-tune.ts';
import { type OutputHeadName, outputHeads, programWithHead, tinyLlama } from './testing/output-heads.ts';

const request = { parameters: {}, batchSize: 3, seed: 0, recycling: true, singleRank: true };
const sequenceLength = 7;

async function train(engine: Engine, program: TrainingProgram, lossChunks: number) {
  const training = await buildTraining({ ...request, program, engine, fixed: { lossChunks } });
  const result = await trainSingleRank(training, { steps: 3 });
  const losses = postedOf(result, 'step').map(({ loss }) => loss!);
  const metrics = result.measured.flatMap((validation) => Object.values(validation.metrics));
  const { state, measuredPeakBytes } = result.finished;
  return { numbers: Float32Array.from([...losses, ...metrics]), weights: state.tensors, measuredPeakBytes };
}

describe('the chunked loss of a LoRA job', () => {
  const sumsOfMatMuls = (Object.keys(outputHeads) as OutputHeadName[]).filter((head) => head !== 'a frozen head');
  for (const head of sumsOfMatMuls) {
    for (const engineName of ['wasm', 'xla'] as const) {
      const tag = engineName === 'xla' ? '@native' : '@integration';
      it(`gives the losses and the weights of whole logits, with ${head} on ${engineName} ${tag}`, async () => {
        const program = programWithHead(head, tinyLlama, sequenceLength);
        const engine = await openTestEngine(engineName);
        try {
          const whole = await train(engine, program, 1);
          const chunked = await train(engine, program, 4);
          assert.ok(relativeError(chunked.numbers, whole.numbers) < 1e-5);
          for (const [at, { name, data }] of whole.weights.entries())
            assert.ok(relativeError(chunked.weights[at]!.data, data) < 1e-4, name);
          if (engineName === 'wasm') assert.ok(chunked.measuredPeakBytes < 0.7 * whole.measuredPeakBytes);
        } finally {
          engine.dispose();
        }
      });
    }
  }

  it('saves memory with XLA on CPUs @native', async () => {
    const program = programWithHead('a frozen head', { ...tinyLlama, vocab_size: 16_384 }, 128);
    const engine = await openTestEngine('xla');
    try {
      const whole = peakBytes(await buildTraining({ ...request, program, engine, fixed: { lossChunks: 1 } }));
      const chunked = peakBytes(await buildTraining({ ...request, program, engine, fixed: { lossChunks: 8 } }));
      assert.ok(chunked < 0.3 * whole, `${chunked} of ${whole} bytes`);
    } finally {
      engine.dispose();
    }
  });
});

describe('the chunked loss of each causal architecture @integration', () => {
  const vocabSize = tinyLlama.vocab_size;
  const logitsElements = request.batchSize * sequenceLength * vocabSize;
  const hasWholeLogits = ({ values }: Graph) => values.some(({ shape }) => elementsOf(shape) === logitsElements);
  const causalTypes = builtInModelTypes().filter((type) => causalModelTypes().includes(type));

  function tinyConfigOf(type: string): Json {
    const configs = Object.values(cases).map(({ model }) => readFileSync(fixture(`${model}/config.json`), 'utf8'));
    const config = configs.find((text) => text.includes(`"model_type": "${type}"`));
    assert.ok(config !== undefined, `no fixture has the type ${type}`);
    // With a prime number of tokens, no other tensor has the size of the logits.
    const perLayer = type === 'gemma4_text' && { vocab_size_per_layer_input: vocabSize };
    return withOverrides(JSON.parse(config), { vocab_size: vocabSize, ...perLayer });
  }

  for (const type of causalTypes) {
    it(`never holds the logits of a whole batch: ${type}`, async () => {
      const config = tinyConfigOf(type);
      const heads: OutputHeadName[] = ['a frozen head', 'LoRA on a tied lm_head'];
      if (!parseConfig(type, config).architecture.hasNormalizedEmbedding)
        heads.push('trained rows of a tied head', 'trained rows of an untied head');
      for (const head of heads) {
        const { graph } = await captureTraining({ ...request, program: programWithHead(head, config, sequenceLength) });
        assert.ok(hasWholeLogits(graph), head);
        assert.ok(!hasWholeLogits(chunkLoss(graph, 4) ?? graph), head);
      }
    });
  }
});
