import{a as o,b as r}from"/assets/chunk-2WOZ6ECP.js";import"/assets/chunk-PLOHJGVZ.js";import"/assets/chunk-G767HZCL.js";export{o as SCHEMA,r as suggest};
