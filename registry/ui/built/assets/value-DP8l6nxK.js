var e=[`json`,`yaml`,`toml`,`plain`],t=e=>Uint8Array.from(atob(e??``),e=>e.charCodeAt(0));function n(e){let t=``;for(let n=0;n<e.length;n+=32768)t+=String.fromCharCode(...e.subarray(n,n+32768));return btoa(t)}var r=e=>new TextEncoder().encode(e);function i(e){try{let t=new TextDecoder(`utf-8`,{fatal:!0,ignoreBOM:!0}).decode(e);return/[\0-\x08\x0e-\x1a\x1c-\x1f]/.test(t)?null:t}catch{return null}}var a={json:`json`,yaml:`yaml`,yml:`yaml`,toml:`toml`};function o(e,t){return a[e.slice(e.lastIndexOf(`.`)+1).toLowerCase()]||(/^\s*[[{]/.test(t)&&function(e){try{return JSON.parse(e),!0}catch{return!1}}(t)?`json`:/^\s*(\[[\w."-]+\]|[\w."-]+\s*=\s*["'\d[{tf].*)\s*$/m.test(t)&&t.includes(`
`)?`toml`:/^(---|[\w."-]+:(\s.*)?)$/m.test(t)&&t.trim().includes(`
`)?`yaml`:`plain`)}var s=e=>/\r\n/.test(e)&&!/(^|[^\r])\n|\r(?!\n)/.test(e)?`\r
`:`
`;function c(e,t){return s(e)===`\r
`||e.includes(`
`)&&!e.includes(`\r
`)?t.replace(/\r?\n/g,s(e)):t}function l(e,t){let n=document.createElement(`a`);n.href=URL.createObjectURL(new Blob([t])),n.download=e,n.click(),setTimeout(()=>URL.revokeObjectURL(n.href),1e4)}export{r as a,i as c,l as i,c as l,n,o,t as r,s,e as t};