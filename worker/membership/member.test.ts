import assert from 'node:assert/strict';
import type { MemberMessage } from './channel.ts';
import { grpcLink, type OpenLink } from './dial.ts';
import { MemberMessage as Encoded } from './generated/control.ts';
import { Member } from './member.ts';
import { protocolVersion } from './quorum.ts';

const options = {
  hello: { jobUid: 'job', attempt: 1, protocolVersion, rank: 1, worldSize: 2 },
  rank0: 'rank 0',
  startupMs: 5000,
  olderAttemptMs: 300,
  retryMs: 20,
  patienceMs: 5000,
  onSlow: () => {},
  heartbeatMs: 50,
  deadMs: 2000,
  clock: () => performance.now(),
  onLoss: () => {},
  onStop: () => {},
  onValidationDecision: () => {},
  onEnd: () => {},
};

describe('Member', () => {
  it('tries ever more seldom to reach rank 0, and says once what is in the way, long before it gives up', async () => {
    const address = '127.0.0.1:1';
    const obstacles: string[] = [];
    let tries = 0;
    const member = new Member({
      ...options,
      reach: () => {
        tries += 1;
        return Promise.resolve((owner) => grpcLink(address, owner));
      },
      retryMs: 5,
      rank0: address,
      startupMs: 400,
      patienceMs: 100,
      onSlow: (obstacle) => obstacles.push(obstacle),
    });
    await assert.rejects(
      member.join(),
      /^MembershipError: rank 0 at 127.* did not answer within 0.4 s \(limits.startupSeconds\): ./,
    );
    assert.equal(obstacles.length, 1);
    // 5 ms between all tries would make 80 of them.
    assert.ok(tries < 20, `${tries} tries`);
  });

  it('tells the group a failure in a message that the connection can carry, even if a program has thrown megabytes of text', async () => {
    const sent: MemberMessage[] = [];
    const open: OpenLink = (owner) => ({
      send: (message) => {
        sent.push(message);
        if (message.$case === 'hello') setImmediate(() => owner.onMessage({ $case: 'welcome', value: {} }));
      },
      fetchState: () => assert.fail('nobody asked for it'),
      close: () => {},
    });
    const member = new Member({ ...options, reach: () => Promise.resolve(open) });
    await member.join();
    await member.abort({ class: 'program', blamedRank: 1, message: 'boom'.repeat(1e6) }, 0);
    const body = sent.at(-1);
    assert.ok(body?.$case === 'abort' && body.value.message.startsWith('boom'));
    assert.ok(Encoded.encode({ body }).finish().length < 1 << 14);
  });
});
