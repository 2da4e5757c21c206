import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { cpSync, existsSync, globSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { promisify } from 'node:util';

const root = path.resolve(import.meta.dirname, '../..');
const { version } = JSON.parse(readFileSync(path.join(root, 'package.json'), 'utf8')) as { version: string };
const tarball = `hayate-${version}.tgz`;
const unreachable = /ENOTCACHED|ENOTFOUND|EAI_AGAIN|ECONNREFUSED|ETIMEDOUT|ENETUNREACH/;
const largestBytes = 1_000_000;
/** Without the Node that comes along, 190 MB: this one is as new. */
const quickly = ['--omit=optional', '--prefer-offline', '--no-audit', '--no-fund'];

describe('The package for a folder of your own @e2e', function () {
  this.timeout(600_000);
  let folder: string;
  before(() => {
    folder = mkdtempSync(path.join(tmpdir(), 'hayate-own-'));
  });
  after(() => rmSync(folder, { recursive: true, force: true }));

  /** Runs a command in that folder; npm finds no settings of this checkout there. */
  async function run(command: string, ...args: string[]): Promise<string> {
    const own = Object.entries(process.env).filter(([name]) => !/^npm_/i.test(name));
    const env = { ...Object.fromEntries(own), PATH: `${path.dirname(process.execPath)}:${process.env['PATH']}` };
    const done = promisify(execFile)(command, args, { cwd: folder, env });
    const { stdout, stderr } = await done.catch((error: { stdout: string; stderr: string }) =>
      assert.fail(`${[command, ...args].join(' ')}: ${error.stdout}${error.stderr}`),
    );
    return stdout + stderr;
  }

  // One test, of a minute: most of it is npm, which installs TensorFlow.js.
  it('installs, declares its types, and trains', async function () {
    await run(process.execPath, path.join(root, 'deploy/npm/main.ts'), folder);
    assert.ok(statSync(path.join(folder, tarball)).size < largestBytes);

    await run('npm', 'init', '-y');
    try {
      await run('npm', 'install', ...quickly, `./${tarball}`);
    } catch (error) {
      if (unreachable.test(String(error))) this.skip();
      throw error;
    }

    const installed = path.join(folder, 'node_modules/hayate');
    const code = globSync('deploy/**/*.js', { cwd: installed }).map((file) =>
      readFileSync(path.join(installed, file), 'utf8'),
    );
    const named = new Set(code.join('\n').match(/\bdocs\/[\w-]+\.md/g));
    const lacking = [...named].filter((guide) => !existsSync(path.join(installed, guide)));
    assert.deepEqual(lacking, [], 'help and errors name guides that are not there');

    for (const extension of ['ts', 'yaml']) {
      cpSync(path.join(root, `crds/examples/own-program.${extension}`), path.join(folder, `own-program.${extension}`));
    }
    assert.equal(
      await run('npx', 'hayate', 'validate', 'own-program.yaml'),
      'own-program.yaml: own-program is right\n',
    );
    assert.match(await run('npx', 'hayate', 'run', 'own-program.yaml'), /own-program finished in .*% accuracy/);

    await run('npm', 'pkg', 'set', 'type=module');
    writeFileSync(
      path.join(folder, 'wrong.ts'),
      `import { defineTraining } from 'hayate';
export default defineTraining({
  model: (tf) => tf.sequential({ layers: [tf.layers.dense({ units: 'many' })] }),
  loss: (tf, y, prediction) => prediction.sub(y).square().mean(),
  optimizer: () => ({ kind: 'sgd', learningRate: 1 }),
  data: () => [],
});\n`,
    );
    const manifest = readFileSync(path.join(folder, 'own-program.yaml'), 'utf8').replace('own-program.ts', 'wrong.ts');
    writeFileSync(path.join(folder, 'wrong.yaml'), manifest);
    await assert.rejects(
      run('npx', 'hayate', 'validate', 'wrong.yaml'),
      /the program's model failed: .* \(at \S*wrong\.ts:3:/,
    );

    const tsc = path.join(root, 'node_modules/.bin/tsc');
    for (const how of [
      ['nodenext', 'nodenext'],
      ['esnext', 'bundler'],
    ] as const) {
      const options = [
        '--ignoreConfig',
        '--noEmit',
        '--strict',
        '--skipLibCheck',
        '--module',
        how[0],
        '--moduleResolution',
        how[1],
      ];
      assert.equal(await run(tsc, ...options, 'own-program.ts'), '');
      await assert.rejects(run(tsc, ...options, 'wrong.ts'), /wrong\.ts: wrong\.ts\(3,\d+\): error TS2322: [^\n]*\n$/);
    }
  });
});
