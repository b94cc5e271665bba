import{a as o,b as r}from"/assets/chunk-S5A3GRFL.js";import"/assets/chunk-PLOHJGVZ.js";import"/assets/chunk-H53MN3RS.js";export{o as SCHEMA,r as suggest};
