/** `npm run bench -- mamba`: a step of Mamba-2 on one CPU core against transformers. */
import { parseArgs } from 'node:util';
import { integerOption, thisMachine } from '../document.ts';
import { compareSteps } from './main.ts';

const options = {
  layers: { type: 'string', default: '2' },
  steps: { type: 'string', default: '3' },
  python: { type: 'string', default: 'python3' },
  json: { type: 'boolean', default: false },
} as const;

/** The widths of Nemotron 3 Nano 30B-A3B. The vocabulary is small, so that Mamba-2 has most of the arithmetic. */
const widths = {
  vocab_size: 2048,
  hidden_size: 2688,
  mamba_num_heads: 64,
  mamba_head_dim: 64,
  n_groups: 8,
  ssm_state_size: 128,
};

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options });
  const pattern = 'M'.repeat(integerOption('layers', values.layers, 1, 64));
  const steps = integerOption('steps', values.steps, 1, 100);
  const batches = [{ routing: 'none', distinctTokens: widths.vocab_size }];
  const config = { model_type: 'nemotron_h', hybrid_override_pattern: pattern, ...widths };
  const results = compareSteps({ batches, batchSize: 1, length: 2048, steps }, config, values.python, 'eager');
  for (const { side, cpuSeconds, firstLoss } of results) {
    const ratio = `${(cpuSeconds / results[0]!.cpuSeconds).toFixed(2)}×`;
    console.log(`${side}: ${cpuSeconds.toFixed(2)} CPU seconds per step (${ratio}), loss ${firstLoss.toFixed(4)}`);
  }
  if (values.json) console.log(JSON.stringify({ bench: 'mamba', settings: values, machine: thisMachine(), results }));
}
