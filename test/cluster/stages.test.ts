import assert from 'node:assert/strict';
import { spawnSync } from 'node:child_process';
import path from 'node:path';
import { openRepository } from '../../worker/models/hugging-face/repository.ts';

describe('SFT and DPO of SmolLM2 on a real cluster @long @linux', () => {
  it('run from one kubectl apply, without and with Kueue', async function () {
    this.timeout(7_200_000);
    // The node's network has no internet access, so the model is downloaded first.
    const { names, fetch } = await openRepository('HuggingFaceTB/SmolLM2-135M-Instruct', undefined, process.env);
    const [file] = await fetch(names.filter((name) => /^[\w.]+\.(json|safetensors)$/.test(name)));
    const mocha = ['npx', 'mocha', '--config', 'test/cluster/mocha.json', '--grep', 'A second stage'];
    const env = { ...process.env, HAYATE_TEST_MODEL: path.dirname(file!) };
    const args = [path.join(import.meta.dirname, 'main.ts'), '--', ...mocha];
    assert.equal(spawnSync(process.execPath, args, { stdio: 'inherit', env }).status, 0);
  });
});
