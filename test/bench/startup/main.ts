/**
 * `npm run bench -- startup [--json]`: the CPU time of README's chat example, from the command's start to its end,
 * against the same job in TRL. The first run has empty caches and downloads the model. A last run without completions
 * gives their share. The runs of a round are concurrent, so that other load affects them equally. Needs XLA for CPUs
 * and 9 GiB of memory.
 */
import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, mkdtempDisposableSync, mkdtempSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { text } from 'node:stream/consumers';
import { parseArgs } from 'node:util';
import { cacheRoot } from '../../../worker/engine/install/cache.ts';
import { transformersPython } from '../../../worker/models/hugging-face/testing/python.ts';
import { thisMachine } from '../document.ts';

const root = path.resolve(import.meta.dirname, '../../..');
const examples = path.join(root, 'deploy/examples/hugging-face');

const pythonImports = 'from trl import SFTTrainer; from transformers import AutoTokenizer, LlamaForCausalLM';
/**
 * Each of Hayate's workers has one thread too. Idle threads that spin would double TRL's CPU time, and
 * `torch.set_num_threads` does not reach every BLAS.
 */
const oneThread = { OMP_NUM_THREADS: '1', MKL_NUM_THREADS: '1', OPENBLAS_NUM_THREADS: '1' };

/** `argv` excludes the benchmark name. */
export async function run(argv: string[]): Promise<void> {
  const { values } = parseArgs({ args: argv, options: { json: { type: 'boolean', default: false } } });
  const python = transformersPython();
  using directory = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-startup-'));
  const cacheOf = (name: string) => ({
    XDG_CACHE_HOME: path.join(directory.path, name),
    HF_HOME: path.join(directory.path, name, 'huggingface'),
    NODE_COMPILE_CACHE: undefined,
  });
  // XLA counts as installed, like PyTorch.
  mkdirSync(path.dirname(cacheRoot(cacheOf('hayate'))), { recursive: true });
  symlinkSync(cacheRoot(process.env), cacheRoot(cacheOf('hayate')));

  // So does Python's bytecode, which the tests' environment is installed without.
  execFileSync(python, ['-c', pythonImports], { env: { ...process.env, PYTHONDONTWRITEBYTECODE: undefined } });

  const measure = (name: string, command: string[]) =>
    timed(command, mkdtempSync(path.join(directory.path, 'run-')), { ...process.env, ...oneThread, ...cacheOf(name) });
  const cli = [process.execPath, path.join(root, 'deploy/cli/hayate.js')];
  const hayate = async (...options: string[]) => {
    const { cpuSeconds, lines } = await measure('hayate', [
      ...cli,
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

/** The lines that a command prints, and the user and system time of all its processes. */
async function timed(command: readonly string[], cwd: string, env: NodeJS.ProcessEnv) {
  const child = spawn('bash', ['-c', '"$@" && times', 'bash', ...command], { cwd, env });
  const [output, errors, [code]] = await Promise.all([text(child.stdout), text(child.stderr), once(child, 'exit')]);
  assert.equal(code, 0, `${command.join(' ')} failed:\n${output}${errors}`);
  // `times` prints the shell's own time, and then that of its children.
  const lines = output.trim().split('\n');
  const [, ofChildren = ''] = lines.splice(-2);
  const times = Array.from(
    ofChildren.matchAll(/(\d+)m([\d.,]+)s/g),
    ([, minutes, seconds]) => 60 * Number(minutes) + Number(seconds!.replace(',', '.')),
  );
  return { lines, cpuSeconds: times.reduce((sum, seconds) => sum + seconds) };
}
