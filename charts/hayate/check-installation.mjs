// Run by `helm test`: checks that the operator is ready and that the TrainingJob CRD is installed.
import { readFileSync } from 'node:fs';

async function check(what, url, headers = {}) {
  let detail;
  try {
    const response = await fetch(url, { headers, signal: AbortSignal.timeout(10_000) });
    if (response.ok) return console.log(`PASS: ${what}`);
    detail = `${response.status} ${(await response.text()).trim()}`;
  } catch (error) {
    // If a host has several addresses, the cause is an AggregateError, whose own message is empty.
    detail = String(error.cause?.errors ?? error.cause ?? error);
  }
  console.log(`FAIL: ${what}\n    ${url}: ${detail}`);
  process.exitCode = 1;
}

const token = readFileSync('/var/run/secrets/kubernetes.io/serviceaccount/token', 'utf8');
await check('the operator is ready', `${process.env.OPERATOR}/readyz`);
await check('the TrainingJob CRD is installed', 'https://kubernetes.default.svc/apis/hayate.dev/v1alpha1', {
  authorization: `Bearer ${token}`,
});
