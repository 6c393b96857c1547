import { expect, it } from 'vitest';
import { yamlError } from './yaml';

it.each(['[', '{a: ', '- ', '? '])('does not parse 12,000 levels of %j', (level) => {
	expect(yamlError(level.repeat(12_000))?.message).toBe('The value is nested too deeply to check.');
});

it('accepts the nesting of real documents', () => {
	expect(yamlError('- '.repeat(50) + '['.repeat(50) + ']'.repeat(50))).toBeNull();
});

it('finds an undefined alias among thousands', () => {
	const text = `- &a x\n${'- *a\n'.repeat(4_000)}- *b\n- &b y\n`;
	expect(yamlError(text)).toMatchObject({ line: 4_002, message: 'The alias *b is not defined.' });
});
