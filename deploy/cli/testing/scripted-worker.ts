/**
 * A fake worker that follows the worker protocol without training. The `SCRIPT` environment variable selects its
 * behavior: `steps` (default) runs 20 ms steps, `fail-once` fails rank 1 in attempt 1, `hang` never exits and
 * ignores SIGTERM, `unseen` reports no progress, but saves step 7 on SIGTERM, and `crowded` runs out of GPU memory in
 * rank 1 at startup unless its budget is below 50Gi.
 */
export const scriptedWorker = `
const fs = require('node:fs');
const config = JSON.parse(process.env.HAYATE_CONFIG);
const { rank, worldSize, job, training } = config;
const how = process.env.SCRIPT ?? 'steps';
console.log('rank ' + rank + ' of ' + worldSize + ' begins, attempt ' + job.attempt);
const planGiB = parseFloat(config.memory.budget ?? '60Gi');
if (how === 'crowded' && rank === 1 && planGiB >= 50) {
  fs.writeFileSync(process.env.HAYATE_TERMINATION_LOG, JSON.stringify({ class: 'outOfMemory', reason: 'OutOfMemory',
    rank, message: 'cannot allocate 3 GiB', startupPlan: { device: 'gpu', peakBytes: planGiB * 2 ** 30 } }));
  process.exit(12);
}
let step = 0;
const report = () => ({ job: { uid: job.uid, attempt: job.attempt }, step, totalSteps: training.steps, loss: 2 / (1 + step),
  samplesPerSecond: 1000, stepSeconds: 0.02, exposedCommunicationSeconds: 0.001, engine: 'scripted' });
require('node:http').createServer((request, response) => {
  // This worker cannot rejoin. A failure before the job is Running recreates the group.
  if (how === 'fail-once' && job.attempt === 1 && request.url === '/readyz') response.statusCode = 503;
  response.setHeader('content-type', 'application/json');
  response.end(JSON.stringify(report()));
}).listen(JSON.parse(process.env.HAYATE_HOST_PORTS)[9464], process.env.HAYATE_POD_IP);
if (how === 'unseen') process.on('SIGTERM', () => fs.writeFileSync(process.env.HAYATE_TERMINATION_LOG, JSON.stringify({
  class: 'interrupted', reason: 'Interrupted', rank, message: '', report: { ...report(), checkpoint: { step: 7, time: '' } } })));
if (how === 'hang') process.on('SIGTERM', () => {}); else process.on('SIGTERM', () => process.exit(143));
const timer = setInterval(() => {
  if (how === 'hang' || how === 'unseen' || (how === 'crowded' && planGiB >= 50)) return;
  step++;
  if (how === 'fail-once' && job.attempt === 1 && rank === 1 && step === 3) {
    console.error('about to fail');
    fs.writeFileSync(process.env.HAYATE_TERMINATION_LOG, JSON.stringify({ class: 'outOfMemory', reason: 'OutOfMemory',
      rank, step, message: 'cannot allocate 3 GiB' }));
    process.exit(12);
  }
  if (step < training.steps) return;
  clearInterval(timer);
  fs.mkdirSync('reports', { recursive: true });
  fs.writeFileSync('reports/' + rank + '.json', JSON.stringify({ rank, worldSize, steps: step, loss: 0.25, 
    validation: { step, metrics: { loss: 0.3, accuracy: 0.98 } },
    weightsDigest: 'd1', engine: 'scripted', device: 'cpu', precision: 'float32', seconds: step * 0.02,
    trained: { steps: step, seconds: step * 0.02, dataSeconds: 0 },
    communication: { bytesByCollective: { 'one-shot': 2048 }, bucketsByCollective: { 'one-shot': 2 },
      exposedSeconds: 0.01, reasons: ['two small tensors: one-shot'] },
    memory: { predictedPeakBytes: 1024, measuredPeakBytes: 1024, withoutRecyclingBytes: 4096 } }));
  process.exit(0);
}, 20);
`;
