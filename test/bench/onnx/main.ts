import { execFileSync } from 'node:child_process';
import { mkdtempDisposableSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { apiVersion } from '@hayate/crds/trainingjob.ts';
import { transformersPython } from '../../../worker/models/hugging-face/testing/python.ts';

const cli = path.resolve(import.meta.dirname, '../../../deploy/cli/hayate.js');
const parametersOf = {
  resnet50: {},
  gpt2: { layers: 4, heads: 4, hiddenSize: 256, sequenceLength: 128, vocabularySize: 8192 },
};

interface PeerTimes {
  exportSeconds: number;
  /** By batch size: the time of Hayate's file, and that of PyTorch's. */
  runSeconds: Record<string, [number, number]>;
}

/** Runs the CLI, and returns the CPU seconds of its whole process. */
function hayate(cwd: string, ...args: string[]): number {
  const timed = 'TIMEFORMAT="%U %S"; { time "$@" >/dev/null 2>&3; } 3>&2 2>&1';
  const output = execFileSync('bash', ['-c', timed, 'bash', process.execPath, cli, ...args], { cwd, encoding: 'utf8' });
  return output.split(' ').reduce((sum, seconds) => sum + Number(seconds), 0);
}

/** Compares Hayate's ONNX files with PyTorch's, in ONNX Runtime. `npm run bench -- onnx` */
export async function run(): Promise<void> {
  using folder = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-onnx-'));
  const at = (name: string) => path.join(folder.path, name);
  for (const [name, parameters] of Object.entries(parametersOf)) {
    const training = { program: { builtin: name }, parameters, globalBatchSize: 2, steps: 1 };
    const job = { apiVersion, kind: 'TrainingJob', metadata: { name }, spec: { workers: { replicas: 1 }, training } };
    writeFileSync(at('job.json'), JSON.stringify(job));
    hayate(folder.path, 'run', 'job.json');
    const exportSeconds = hayate(folder.path, 'export', name, '--format', 'onnx');
    const args = [name, JSON.stringify(parameters), at(`${name}/model.onnx`), at(`${name}-torch.onnx`)];
    const output = execFileSync(transformersPython(), [path.join(import.meta.dirname, 'peer.py'), ...args]);
    const peer = JSON.parse(String(output).trim().split('\n').at(-1)!) as PeerTimes;
    const rows = Object.entries(peer.runSeconds).map(([size, seconds]) => [`batch of ${size}`, ...seconds] as const);
    for (const [what, ours, theirs] of [['export', exportSeconds, peer.exportSeconds] as const, ...rows])
      console.log(
        `${name}, ${what}: ${ours.toFixed(3)} s, PyTorch's ${theirs.toFixed(3)} s, ratio ${(ours / theirs).toFixed(2)}`,
      );
  }
}
