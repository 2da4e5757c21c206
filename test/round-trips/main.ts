import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { parseArgs } from 'node:util';
import { writeFixtures } from './fixtures.ts';
import { runCases } from './generator.ts';

const usage = `usage: npm run round-trips -- [--seed N] [--cases N | --case N[,N...]] [--keep] [--write-fixtures]

Writes random models and adapters with transformers, PEFT and TRL. Hayate evaluates each, trains it in two stages and
exports it, and the same libraries check every loss. Exits with code 1 if a case has failed.

  --seed N          seed of the generator (default: 1)
  --cases N         run the first N cases (default: 100)
  --case N[,N...]   run only these cases
  --keep            keep the inputs, logs, checkpoints and exports
  --write-fixtures  rewrite the cases that run without Python`;

const { values } = parseArgs({
  options: {
    help: { type: 'boolean', default: false },
    seed: { type: 'string', default: '1' },
    cases: { type: 'string', default: '100' },
    case: { type: 'string' },
    keep: { type: 'boolean', default: false },
    'write-fixtures': { type: 'boolean', default: false },
  },
});

if (values.help) {
  console.log(usage);
} else if (values['write-fixtures']) {
  await writeFixtures(console.log);
} else {
  const root = mkdtempSync(join(tmpdir(), 'hayate-round-trips-'));
  const indices = values.case?.split(',').map(Number) ?? [...Array(Number(values.cases)).keys()];
  const seed = Number(values.seed);
  const outcomes = await runCases({ seed, indices, root, keepsFolders: values.keep, print: console.log });
  if (values.keep) console.log(`the cases are in ${root}`);
  else rmSync(root, { recursive: true });
  if (outcomes.some(({ kind }) => kind === 'failed')) process.exitCode = 1;
}
