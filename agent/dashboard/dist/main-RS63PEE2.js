import{Qd as e,ca as o,d as r,eb as m}from"/assets/chunk-AOAXQVSS.js";addEventListener("hashchange",o);o().then(()=>r(m(e,{}),document.body));
