import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { join } from 'node:path';

const logModules = `import { registerHooks } from 'node:module';
registerHooks({ load: (url, context, next) => (console.log(url), next(url, context)) });`;

describe('hayate help @integration', () => {
  it('loads neither TensorFlow.js nor the Kubernetes client', () => {
    const hook = `--import=data:text/javascript,${encodeURIComponent(logModules)}`;
    const args = [hook, join(import.meta.dirname, 'main.ts'), 'help'];
    const output = execFileSync(process.execPath, args, { encoding: 'utf8' });
    assert.match(output, /node_modules\/commander\/.*Usage: hayate/s);
    assert.doesNotMatch(output, /@tensorflow|@kubernetes/);
  });
});
