/** `npm run bench -- experts`: a step on one CPU core against transformers, and the work of ordinary ops on an H100. */
import { execFileSync } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { parseArgs } from 'node:util';
import { formatBytes } from '../../../worker/format.ts';
import { integerOption, thisMachine } from '../document.ts';
import { compiledWork, publishedSizes } from './compiled-work.ts';
import type { StepCase, StepResult } from './step.ts';

const options = {
  parts: { type: 'string', default: 'cpu,h100' },
  model: { type: 'string', default: 'granitemoe' },
  routings: { type: 'string', default: 'even,uneven' },
  implementations: { type: 'string', default: 'eager,grouped_mm' },
  batch: { type: 'string', default: '8' },
  steps: { type: 'string', default: '3' },
  python: { type: 'string', default: 'python3' },
  json: { type: 'boolean', default: false },
} as const;

/** The widths of granite-3.1-1b-a400m. With this vocabulary, the experts have 59 % of the arithmetic. */
const granitemoe = {
  model_type: 'granitemoe',
  vocab_size: 2048,
  hidden_size: 1024,
  intermediate_size: 512,
  num_hidden_layers: 2,
  num_attention_heads: 16,
  num_key_value_heads: 8,
  num_local_experts: 32,
  num_experts_per_tok: 4,
  embedding_multiplier: 12,
  attention_multiplier: 0.015625,
  residual_multiplier: 0.22,
  tie_word_embeddings: true,
};

/** One layer with the widths of gpt-oss. All of its 32 experts would take 13 GB with AdamW. */
const gptOss = { model_type: 'gpt_oss', vocab_size: granitemoe.vocab_size, num_hidden_layers: 1, num_local_experts: 6 };

const configs = new Map<string, object>([granitemoe, gptOss].map((config) => [config.model_type, config]));

/** The tokens that a batch consists of. With one, the same four experts get all tokens. */
const distinctTokens: Readonly<Record<string, number>> = { even: granitemoe.vocab_size, skewed: 16, uneven: 1 };

const pathOf = (file: string) => fileURLToPath(new URL(file, import.meta.url));

function onOneCore(program: string, ...args: string[]): StepResult[] {
  const stdout = execFileSync('taskset', ['-c', '0', program, ...args], { stdio: ['ignore', 'pipe', 'inherit'] });
  return JSON.parse(String(stdout).trim().split('\n').pop()!);
}

/** Both sides train the weights that transformers saves, so their routing is the same. */
function compareSteps(
  given: Omit<StepCase, 'model'>,
  config: object,
  python: string,
  implementations: string,
): StepResult[] {
  const model = mkdtempSync(join(tmpdir(), 'hayate-experts-'));
  try {
    const stepCase = JSON.stringify({ ...given, model });
    const peers = onOneCore(python, pathOf('../pytorch/experts.py'), stepCase, JSON.stringify(config), implementations);
    return [...peers, ...onOneCore(process.execPath, pathOf('./step.ts'), stepCase)];
  } finally {
    rmSync(model, { recursive: true });
  }
}

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  const parts = values.parts.split(',');
  const results: object[] = [];
  if (parts.includes('cpu')) {
    const batches = values.routings.split(',').map((routing) => {
      if (routing in distinctTokens) return { routing, distinctTokens: distinctTokens[routing]! };
      throw new RangeError(`--routings ${routing}: expected some of ${Object.keys(distinctTokens).join()}`);
    });
    const batchSize = integerOption('batch', values.batch, 1, 64);
    const steps = integerOption('steps', values.steps, 1, 100);
    const config = configs.get(values.model);
    if (config === undefined)
      throw new RangeError(`--model ${values.model}: expected one of ${[...configs.keys()].join(', ')}`);
    const stepCase = { batches, batchSize, length: 512, steps };
    const measured = compareSteps(stepCase, config, values.python, values.implementations);
    for (const [routing, sides] of Map.groupBy(measured, (result) => result.routing)) {
      const fastest = Math.min(...sides.slice(0, -1).map(({ cpuSeconds }) => cpuSeconds));
      console.log(`${routing} routing: the busiest expert has ${sides[0]!.imbalance!.toFixed(1)} times the mean`);
      for (const { side, cpuSeconds, firstLoss } of sides) {
        const ratio = `${(cpuSeconds / fastest).toFixed(2)}×`;
        console.log(
          `  ${side}: ${cpuSeconds.toFixed(2)} CPU seconds per step (${ratio}), loss ${firstLoss.toFixed(4)}`,
        );
      }
    }
    results.push(...measured);
  }
  for (const work of parts.includes('h100') ? await compiledWork(publishedSizes) : []) {
    const arithmetic = `${(work.flops / work.neededFlops).toFixed(2)}× the arithmetic`;
    const bytes = `${formatBytes(work.bytes)} moved, of ${formatBytes(work.neededBytes)} needed`;
    console.log(`${work.model}, ${work.method}: ${arithmetic}, ${bytes}`);
    results.push(work);
  }
  if (values.json) console.log(JSON.stringify({ bench: 'experts', settings: values, machine: thisMachine(), results }));
}
