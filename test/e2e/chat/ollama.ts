import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, writeFileSync } from 'node:fs';
import path from 'node:path';
import { promisify } from 'node:util';
import { cacheRoot } from '../../../worker/install/cache.ts';

const version = '0.24.0';
const run = promisify(execFile);

/** Installs Ollama from conda-forge into the user's cache if needed. */
async function install(): Promise<string> {
  const prefix = path.join(cacheRoot(process.env), `../ollama-${version}`);
  const done = path.join(prefix, 'installed');
  if (!existsSync(done)) {
    await run('micromamba', ['create', '-qy', '-p', prefix, '-c', 'conda-forge', `ollama=${version}=cpu*`]);
    writeFileSync(done, '');
  }
  return path.join(prefix, 'bin/ollama');
}

/** Starts Ollama on a free loopback port, with its models in `home`. */
export async function startOllama(home: string) {
  const program = await install();
  const child = spawn(program, ['serve'], {
    env: { HOME: home, OLLAMA_HOST: '127.0.0.1:0' },
    stdio: ['ignore', 'ignore', 'pipe'],
  });
  const exited = once(child, 'exit');
  let log = '';
  const host = await new Promise<string>((resolve, reject) => {
    child.stderr.on('data', (text: Buffer) => {
      const [, address] = /Listening on ([\d.:]+)/.exec((log += text.toString())) ?? [];
      if (address !== undefined) resolve(address);
    });
    exited.then(() => reject(new Error(`Ollama exited: ${log}`)), reject);
  });
  return {
    /** Imports the Modelfile of `folder`. */
    create: (model: string, folder: string) =>
      run(program, ['create', model], { cwd: folder, env: { HOME: home, OLLAMA_HOST: host } }),

    /** The tokens of the prompt in the model's template, and the greedy answer. */
    async generate(model: string, prompt: string) {
      const options = { temperature: 0, repeat_penalty: 1, num_predict: 32, num_thread: 1 };
      const body = JSON.stringify({ model, prompt, options, stream: false });
      const response = await fetch(`http://${host}/api/generate`, { method: 'POST', body });
      if (!response.ok) throw new Error(await response.text());
      const result = (await response.json()) as { context: number[]; prompt_eval_count: number; response: string };
      return { tokens: result.context.slice(0, result.prompt_eval_count), answer: result.response };
    },

    async [Symbol.asyncDispose]() {
      child.kill();
      await exited;
    },
  };
}
