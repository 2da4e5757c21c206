/**
 * `npm run bench -- startup [--json]`: the CPU time of README's chat example, from the command's start to its end,
 * against the same job in TRL. The first run has empty caches and downloads the model. A last run without completions
 * gives their share. The runs of a round are concurrent, so that other load affects them equally. Needs XLA for CPUs
 * and 9 GiB of memory.
 */
import { execFileSync } from 'node:child_process';
import { mkdtempDisposableSync, mkdtempSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { parseArgs } from 'node:util';
import { transformersPython } from '../../../worker/models/hugging-face/testing/python.ts';
import { thisMachine } from '../document.ts';
import { emptyCaches, hayateCommand, oneThread, timed } from '../timed.ts';

const root = path.resolve(import.meta.dirname, '../../..');
const examples = path.join(root, 'deploy/examples/hugging-face');

const pythonImports = 'from trl import SFTTrainer; from transformers import AutoTokenizer, LlamaForCausalLM';

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options: { json: { type: 'boolean', default: false } } });
  const python = transformersPython();
  using directory = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-startup-'));
  const caches = {
    hayate: emptyCaches(path.join(directory.path, 'hayate')),
    trl: emptyCaches(path.join(directory.path, 'trl')),
  };

  // Python's bytecode counts as installed, but the tests' environment comes without it.
  execFileSync(python, ['-c', pythonImports], { env: { ...process.env, PYTHONDONTWRITEBYTECODE: undefined } });

  const measure = (name: keyof typeof caches, command: string[]) =>
    timed(command, mkdtempSync(path.join(directory.path, 'run-')), { ...oneThread, ...caches[name] });
  const hayate = async (...options: string[]) => {
    const { cpuSeconds, lines } = await measure('hayate', [
      ...hayateCommand,
      'run',
      path.join(examples, 'chat.yaml'),
      '--json',
      ...options,
    ]);
    const events = lines.map((line) => JSON.parse(line));
    return { cpuSeconds, timeToFirstStep: events.find(({ event }) => event === 'firstStep')?.secondsByPhase };
  };
  const trl = () =>
    measure('trl', [python, path.join(import.meta.dirname, 'trl_chat.py'), path.join(examples, 'chats.jsonl')]);
  const compare = async (name: string) => {
    const [ours, theirs] = await Promise.all([hayate(), trl()]);
    const result = { run: name, ...ours, trlCpuSeconds: theirs.cpuSeconds, ratio: ours.cpuSeconds / theirs.cpuSeconds };
    console.error(result);
    return result;
  };

  const first = await compare('first');
  const second = await compare('second');
  const bare = await hayate('--set', 'training.parameters.prompts=[]');
  const results = [first, { ...second, completionsShare: 1 - bare.cpuSeconds / second.cpuSeconds }];
  console.log(
    values.json ? JSON.stringify({ bench: 'startup', settings: values, machine: thisMachine(), results }) : results,
  );
}
