import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import path from 'node:path';
import { installSeaweedFs } from '../../../worker/io/storage/testing/s3-server.ts';
import { transformersPython } from '../../../worker/models/hugging-face/testing/python.ts';

describe('the cluster tutorial @long @linux', () => {
  it('works as written and fills every dashboard panel, and the cluster check passes on CPUs', async function () {
    this.timeout(7_200_000);
    // The node's network has no internet access, so everything is downloaded first.
    await installSeaweedFs();
    const python = transformersPython();
    const download = `import huggingface_hub as hub; print(hub.snapshot_download('HuggingFaceTB/SmolLM2-135M-Instruct', allow_patterns=['*.json', '*.safetensors']))`;
    const model = execFileSync(python, ['-c', download], { encoding: 'utf8' }).trim();
    const follow = [process.execPath, path.join(import.meta.dirname, 'follow.ts'), python, model, String(process.pid)];
    const args = [path.join(import.meta.dirname, '../main.ts'), '--', ...follow];
    assert.equal(spawnSync(process.execPath, args, { stdio: 'inherit' }).status, 0);
  });
});
