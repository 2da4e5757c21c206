/**
 * `npm run bench -- fsdp`: step time and memory of a fully sharded Llama, in Hayate and in PyTorch's FSDP2. All ranks
 * share the first GPU or the CPUs. With --stub, only rank 0 runs, and nothing is communicated.
 */
import { parseArgs } from 'node:util';
import { formatBytes, formatSeconds } from '../../../worker/format.ts';
import { type BenchDocument, bytesOption, integerOption, machineWith } from '../document.ts';
import { engineSettings, xlaGpuOptions } from '../engine-options.ts';
import { modelNamed, trainingOf } from '../models.ts';
import { missingForNetwork, runIsolated } from '../network.ts';
import { llamaConfig } from '../programs/llama.ts';
import { sidesOption } from '../pytorch/options.ts';
import { measure, type Result, type Settings } from './measure.ts';

const options = {
  ...xlaGpuOptions,
  /** Those of programs/llama.ts. */
  parameters: { type: 'string' },
  /** Sequences per rank. */
  batch: { type: 'string', default: '1' },
  'world-size': { type: 'string', default: '4' },
  stub: { type: 'boolean', default: false },
  /** Spreads the ranks over emulated nodes, with links of --gbits. */
  nodes: { type: 'string' },
  gbits: { type: 'string', default: '25' },
  /** Defaults to the peak of the first PyTorch side. */
  'memory-budget': { type: 'string' },
  sides: { type: 'string', default: 'hayate,pytorch,checkpointing' },
  steps: { type: 'string', default: '5' },
  python: { type: 'string', default: 'python3' },
  json: { type: 'boolean', default: false },
} as const;

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  const model = modelNamed('llama');
  const { rawParameters, parameters, batchSize, seed } = await trainingOf(model, values);
  const [worldSize, budget] = [integerOption('world-size', values['world-size'], 2, 4096), values['memory-budget']];
  const settings: Settings = {
    training: {
      ...engineSettings(values),
      source: model.source,
      rawParameters,
      parameters,
      batchSize,
      seed,
      worldSize,
    },
    config: llamaConfig(parameters as Parameters<typeof llamaConfig>[0]),
    budgetBytes: budget === undefined ? undefined : bytesOption('memory-budget', budget),
    isStubbed: values.stub,
    sides: sidesOption(values.sides),
    steps: integerOption('steps', values.steps, 1, 1000),
    python: values.python,
  };
  const results = await (values.nodes === undefined
    ? measure(settings)
    : measureOnNodes(settings, values.nodes, values.gbits));
  const machine = await machineWith(settings.training.device);
  const document: BenchDocument<Result> = {
    bench: 'fsdp',
    settings: values,
    machine,
    repeats: settings.steps,
    results,
  };
  const ranks = values.stub
    ? `one emulated rank of ${worldSize}, without communication`
    : `${worldSize} ranks on one device`;
  const tokens = batchSize * settings.config.max_position_embeddings;
  const lines = [`${ranks}, ${tokens} tokens per rank`, ...results.map((result) => describe(result, tokens))];
  console.log(values.json ? JSON.stringify(document) : lines.join('\n'));
}

function measureOnNodes(settings: Settings, nodesText: string, gbits: string): Promise<Result[]> {
  const nodes = integerOption('nodes', nodesText, 2, settings.training.worldSize);
  const missing = [...missingForNetwork(), ...(settings.isStubbed ? ['--stub has no nodes'] : [])];
  if (missing.length > 0) throw new RangeError(missing.join('\n'));
  const bitsPerSecond = 1e9 * integerOption('gbits', gbits, 1, 1000);
  return runIsolated<Result[]>(new URL('./isolated.ts', import.meta.url), { settings, nodes, bitsPerSecond });
}

function describe({ side, seconds, peakBytes }: Result, tokens: number): string {
  if (seconds === null) return `  ${side}: out of memory`;
  const memory = peakBytes === null ? '' : `, ${formatBytes(peakBytes)}`;
  return `  ${side}: ${formatSeconds(seconds)} per step, ${Math.round(tokens / seconds)} tokens/s per rank${memory}`;
}
