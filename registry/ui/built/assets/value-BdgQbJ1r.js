var e=[`json`,`yaml`,`toml`,`plain`],t=e=>Uint8Array.from(atob(e??``),e=>e.charCodeAt(0));function n(e){let t=``;for(let n=0;n<e.length;n+=32768)t+=String.fromCharCode(...e.subarray(n,n+32768));return btoa(t)}var r=e=>new TextEncoder().encode(e);function i(e){try{let t=new TextDecoder(`utf-8`,{fatal:!0,ignoreBOM:!0}).decode(e);return/[\0-\x08\x0e-\x1a\x1c-\x1f]/.test(t)?null:t}catch{return null}}async function a(e){let t=new Uint8Array(await e.arrayBuffer()),n={"255,254":`utf-16le`,"254,255":`utf-16be`}[t.subarray(0,2).join()]??`utf-8`;try{return new TextDecoder(n,{fatal:!0}).decode(t)}catch{return null}}var o={json:`json`,yaml:`yaml`,yml:`yaml`,toml:`toml`};function s(e,t){return o[e.slice(e.lastIndexOf(`.`)+1).toLowerCase()]||(/^\s*[[{]/.test(t)&&function(e){try{return JSON.parse(e),!0}catch{return!1}}(t)?`json`:/^\s*(\[[\w."-]+\]|[\w."-]+\s*=\s*["'\d[{tf].*)\s*$/m.test(t)&&t.includes(`
`)?`toml`:/^(---|[\w."-]+:(\s.*)?)$/m.test(t)&&t.trim().includes(`
`)?`yaml`:`plain`)}var c=e=>/\r\n/.test(e)&&!/(^|[^\r])\n|\r(?!\n)/.test(e)?`\r
`:`
`;function l(e,t){return c(e)===`\r
`||e.includes(`
`)&&!e.includes(`\r
`)?t.replace(/\r?\n/g,c(e)):t}function u(e,t){let n=document.createElement(`a`);n.href=URL.createObjectURL(new Blob([t])),n.download=e,n.click(),setTimeout(()=>URL.revokeObjectURL(n.href),1e4)}export{r as a,i as c,u as i,a as l,n,s as o,t as r,c as s,e as t,l as u};