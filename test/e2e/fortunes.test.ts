import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { promisify } from 'node:util';

const root = path.resolve(import.meta.dirname, '../..');
const example = path.join(root, 'deploy/examples/fortunes');

describe('the language model example', function () {
  this.timeout(900_000);
  let directory: string;
  beforeEach(() => {
    directory = mkdtempSync(path.join(tmpdir(), 'hayate-fortunes-'));
  });
  afterEach(() => rmSync(directory, { recursive: true }));
  const node = (...args: string[]) => promisify(execFile)(process.execPath, args, { cwd: directory, maxBuffer: 1e8 });

  async function validationLoss(workers: number): Promise<number> {
    const manifest = readFileSync(path.join(example, 'job.yaml'), 'utf8')
      .replace('/tmp/fortunes', directory)
      .replace('replicas: 4', `replicas: ${workers}`);
    writeFileSync(path.join(directory, 'job.yaml'), manifest);
    copyFileSync(path.join(example, 'program.ts'), path.join(directory, 'program.ts'));
    const { stdout } = await node(path.join(root, 'deploy/cli/hayate.js'), 'run', 'job.yaml', '--json');
    const { phase, validation, ranks } = JSON.parse(stdout.trimEnd().split('\n').at(-1) ?? '');
    assert.deepEqual([phase, ranks.length], ['Succeeded', workers]);
    console.log(`      workers: ${workers}, validation: ${JSON.stringify(validation)}`);
    return validation.metrics.loss;
  }

  async function assertSameLoss(workers: number, maxLoss: number): Promise<void> {
    const [one, several] = [await validationLoss(1), await validationLoss(workers)];
    assert.ok(one < maxLoss && Math.abs(one - several) < 1e-4, `${one} and ${several}`);
  }

  it('has the same validation loss on one and two workers with a small text @e2e @slow', async () => {
    const clauses = readFileSync(path.join(root, 'LICENSE'), 'utf8').split(/[,.\n]/);
    writeFileSync(path.join(directory, 'license'), clauses.join('\n%\n'));
    await node(path.join(example, 'prepare.ts'), directory, directory);
    await assertSameLoss(2, 3.5); // a uniform prediction has ln 97 = 4.57
  });

  it("has the same validation loss on one and four workers with Debian's fortunes @long", async () => {
    await node(path.join(example, 'prepare.ts'), directory);
    await assertSameLoss(4, 2.4);
  });
});
