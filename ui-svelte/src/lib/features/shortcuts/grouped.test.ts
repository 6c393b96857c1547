import { expect, it } from 'vitest';
import { grouped } from './grouped';

it('puts the shortcuts of the page first, and keys with the same action on one line', () => {
	const run = () => undefined;
	const groups = grouped([
		{ keys: '?', label: 'Help', scope: 'Global', run },
		{ keys: 'j', label: 'Next', scope: 'Nodes', run },
		{ keys: 'ArrowDown', label: 'Next', scope: 'Nodes', run }
	]);
	expect(groups).toEqual([
		{ scope: 'Nodes', list: [{ label: 'Next', keys: ['j', 'ArrowDown'] }] },
		{ scope: 'Global', list: [{ label: 'Help', keys: ['?'] }] }
	]);
});
