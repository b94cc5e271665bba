import{$c as r,Qd as n,ob as o,ya as i}from"/assets/chunk-K6PHI3H3.js";function m(e,{warnings:t}){return t.length===0?e:o(n,{title:e,children:o(r,{tone:"warning",messages:t.map(i)})})}function u(e,{warnings:t}){return[e,...t.map(i)].join(`
`)}export{m as a,u as b};
