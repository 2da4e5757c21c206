import type { Context } from 'mocha';
import { apply, client, install, kubectl, operatorNamespace, restrictedNamespace } from './kubernetes.ts';

const untilMs = Number(process.env['HAYATE_TEST_UNTIL_MS']);

const diagnosticCommands = [
  'get trainingjobs --all-namespaces --output=wide',
  'get pods --all-namespaces --output=wide',
  'get events --all-namespaces --sort-by=.metadata.creationTimestamp',
  `logs --namespace=${operatorNamespace} --selector=app.kubernetes.io/component=operator --prefix --tail=50`,
  'logs --selector=app.kubernetes.io/component=worker --prefix --tail=20 --ignore-errors',
];

async function printDiagnostics(): Promise<void> {
  for (const command of diagnosticCommands) {
    const output = await kubectl(...command.split(' ')).catch((error: Error) => error.message);
    console.error(`\n$ kubectl ${command}\n${output.trim()}`);
  }
}

/** Installs the operator before the tests, and prints the state of the cluster when a test fails. */
export const mochaHooks = {
  async beforeAll(): Promise<void> {
    await apply(restrictedNamespace('default'), restrictedNamespace(operatorNamespace));
    await install().catch(async (error: unknown) => {
      await printDiagnostics();
      throw error;
    });
  },
  beforeEach(this: Context): void {
    if (Date.now() + this.timeout() < untilMs) return;
    console.error(`skipped, since it may exceed the time budget: ${this.currentTest?.fullTitle()}`);
    this.skip();
  },
  async afterEach(this: Context): Promise<void> {
    if (this.currentTest?.state === 'failed') await printDiagnostics();
    await kubectl('delete', 'trainingjobs', '--all', '--cascade=foreground');
  },
  afterAll: () => client.close(),
};
