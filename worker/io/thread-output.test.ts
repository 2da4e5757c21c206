import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';

describe('writeOutputDirectly', () => {
  it('prints all lines of a thread that then hangs, without secrets, also beyond the size of a pipe', async () => {
    const thread = `import('${import.meta.resolve('./thread-output.ts')}').then(({ writeOutputDirectly }) => {
      writeOutputDirectly({ HF_TOKEN: 'a-long-secret' });
      console.log('first');
      console.log('é'.repeat(400_000));
      process.stdout.write(Buffer.from('last a-long-secret'));
      console.error('one');
      console.error('two');
      require('node:worker_threads').parentPort.postMessage('hanging');
      for (;;);
    })`;
    const main = `new worker_threads.Worker(${JSON.stringify(thread)}, { eval: true }).on('message', () => process.exit())`;
    const { stdout, stderr } = await promisify(execFile)(process.execPath, ['--no-warnings', '--eval', main]);
    assert.deepEqual([stdout.replace('é'.repeat(400_000), '…'), stderr], ['first\n…\nlast ***', 'one\ntwo\n']);
  });
});
