import assert from 'node:assert/strict';
import { once } from 'node:events';
import { mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { json } from 'node:stream/consumers';
import { outputs } from '../e2e/outcomes.ts';
import { patience, range, small, WorkerRig } from '../e2e/worker-group.ts';

/** The callback takes no report until the file `open` exists. */
const laggingProgram = (folder: string) => `import { appendFileSync, existsSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';
import small from ${JSON.stringify(small.module)};
export default { ...small, callbacks: () => ({ async onMetrics(reports) {
  while (!existsSync(${JSON.stringify(path.join(folder, 'open'))})) await setTimeout(20);
  for (const { step } of reports) appendFileSync(${JSON.stringify(path.join(folder, 'steps'))}, step + '\\n');
} }) };`;

describe('the metrics that wait while another rank fails @e2e', () => {
  it('reach the callbacks and MLflow in the next attempt', async () => {
    using folder = mkdtempDisposableSync(path.join(tmpdir(), 'hayate-reports-'));
    const at = (name: string) => path.join(folder.path, name);
    writeFileSync(at('program.mjs'), laggingProgram(folder.path));
    let isDown = true;
    const logged = new Set<number>();
    await using server = createServer((request, response) => {
      void json(request).then((body) => {
        const { metrics = [] } = body as { metrics?: { step: number }[] };
        if (!isDown) for (const { step } of metrics) logged.add(step);
        response.statusCode = isDown ? 503 : 200;
        response.end(JSON.stringify({ run: { info: { run_id: 'r1', experiment_id: '0' } } }));
      });
    });
    await once(server.listen(0, '127.0.0.1'), 'listening');
    const env = { MLFLOW_TRACKING_URI: `http://127.0.0.1:${(server.address() as AddressInfo).port}` };
    const rig = new WorkerRig();
    await using _ = { [Symbol.asyncDispose]: () => rig.close() };
    const steps = 60;
    const training = { program: { module: at('program.mjs') }, parameters: { batchMs: 100 }, steps, everySteps: 10 };
    const job = { ...patience, ...training, worldSize: 2, rejoin: true, env };

    const workers = rig.start(job);
    await workers[0]!.waitForOutput(/step-[1-4]0\.safetensors/);
    workers[1]!.signal('SIGKILL');
    await workers[0]!.waitForOutput(/waiting for its replacement/);
    rig.replace(workers, 1, { ...job, attempt: 2 });
    await workers[0]!.waitForOutput(/rejoining in attempt 2[^]*from step [1-9]/);
    isDown = false;
    writeFileSync(at('open'), '');
    for (const { ended } of workers) assert.equal((await ended).code, 0, outputs(workers));

    const all = new Set(range(steps).map((index) => index + 1));
    assert.deepEqual(new Set(readFileSync(at('steps'), 'utf8').trim().split('\n').map(Number)), all);
    assert.deepEqual(logged, all);
  });
});
