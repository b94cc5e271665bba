import{a as o,b as r}from"/assets/chunk-VSN7U6QA.js";import"/assets/chunk-PLOHJGVZ.js";import"/assets/chunk-T663FSXW.js";export{o as SCHEMA,r as suggest};
