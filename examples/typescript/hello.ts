// Stores a value and reads it back.

import { Axon } from './axon.ts';

const axon = new Axon();
await axon.put('greeting', 'hello');
console.log(await axon.get('greeting'));
